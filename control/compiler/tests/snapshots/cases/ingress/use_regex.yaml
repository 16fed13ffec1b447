# use-regex turns all paths of the host into case-insensitive expressions. One that RE2 rejects is closed.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: item
  annotations:
    nginx.ingress.kubernetes.io/use-regex: 'true'
spec:
  rules:
  - host: shop.test
    http:
      paths:
      - {path: '/item/[0-9]+', pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: exact}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /item, pathType: Exact, backend: {service: {name: api, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: lookahead}
spec:
  rules:
  - host: shop.test
    http:
      paths:
      - path: '/old/(?!private)'
        pathType: ImplementationSpecific
        backend: {service: {name: api, port: {number: 80}}}
