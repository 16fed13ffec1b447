# A value or a pattern replaces the words always and never.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: a}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: a-canary
  annotations:
    nginx.ingress.kubernetes.io/canary: 'true'
    nginx.ingress.kubernetes.io/canary-by-header: X-Team
    nginx.ingress.kubernetes.io/canary-by-header-value: blue
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: api, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: b}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: b-canary
  annotations:
    nginx.ingress.kubernetes.io/canary: 'true'
    nginx.ingress.kubernetes.io/canary-by-header: X-Team
    nginx.ingress.kubernetes.io/canary-by-header-pattern: ^(red|green)$
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: api, port: {number: 80}}}}]}
