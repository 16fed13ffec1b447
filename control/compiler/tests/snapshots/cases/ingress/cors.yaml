# enable-cors allows any origin by default. Further annotations replace each default.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: any
  annotations:
    nginx.ingress.kubernetes.io/enable-cors: 'true'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /any, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: some
  annotations:
    nginx.ingress.kubernetes.io/enable-cors: 'true'
    nginx.ingress.kubernetes.io/cors-allow-origin: https://a.test, https://*.b.test
    nginx.ingress.kubernetes.io/cors-allow-methods: GET, PUT
    nginx.ingress.kubernetes.io/cors-allow-headers: X-A
    nginx.ingress.kubernetes.io/cors-expose-headers: X-B
    nginx.ingress.kubernetes.io/cors-allow-credentials: 'false'
    nginx.ingress.kubernetes.io/cors-max-age: '5'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /some, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
