# rewrite-target replaces the whole path, and upstream-vhost replaces the host.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/rewrite-target: /$2
    nginx.ingress.kubernetes.io/x-forwarded-prefix: /api
    nginx.ingress.kubernetes.io/upstream-vhost: $service_name.$namespace.internal
spec:
  rules:
  - host: shop.test
    http:
      paths:
      - {path: '/api(/|$)(.*)', pathType: ImplementationSpecific, backend: {service: {name: api, port: {number: 80}}}}
