# The class's auth-url applies unless an Ingress opts out. A host outside the mesh gets a cluster of its own.
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  global-auth-url: https://login.test/check
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: open
  annotations:
    nginx.ingress.kubernetes.io/enable-global-auth: 'false'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /open, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
