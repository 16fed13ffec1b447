# The ranges of the class and those of the Ingress both apply. An invalid range closes the route.
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  block-cidrs: 203.0.113.0/24
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: allow
  annotations:
    nginx.ingress.kubernetes.io/allowlist-source-range: 10.0.0.0/8, 127.0.0.1
    nginx.ingress.kubernetes.io/denylist-source-range: 10.6.0.0/16
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: old-name
  annotations:
    nginx.ingress.kubernetes.io/whitelist-source-range: 192.168.0.0/16
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: typo
  annotations:
    nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/33
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /c, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
