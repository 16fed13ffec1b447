# A path can redirect to a URL with nginx's variables.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: permanent
  annotations:
    nginx.ingress.kubernetes.io/permanent-redirect: https://new.test$request_uri
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: permanent-code
  annotations:
    nginx.ingress.kubernetes.io/permanent-redirect: https://new.test/
    nginx.ingress.kubernetes.io/permanent-redirect-code: '308'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: temporal
  annotations:
    nginx.ingress.kubernetes.io/temporal-redirect: https://new.test/
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /c, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: temporal-code
  annotations:
    nginx.ingress.kubernetes.io/temporal-redirect: https://new.test/
    nginx.ingress.kubernetes.io/temporal-redirect-code: '307'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /d, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
