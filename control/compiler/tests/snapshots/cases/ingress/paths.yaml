# As in nginx, ImplementationSpecific is a prefix of characters. A path with a trailing slash gets a redirect to it.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: shop.test
    http:
      paths:
      - {path: /segments, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /chars, pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /dir/, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
