# The choice of a load balancer changes the clusters of the class's gateway, and of no other proxy.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: hash
  annotations:
    nginx.ingress.kubernetes.io/upstream-hash-by: $request_uri
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: ewma
  annotations:
    nginx.ingress.kubernetes.io/load-balance: ewma
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: api, port: {number: 80}}}}]}
