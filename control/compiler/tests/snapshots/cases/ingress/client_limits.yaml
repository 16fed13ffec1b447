# Each Ingress has its own limits for a client address.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: second
  annotations:
    nginx.ingress.kubernetes.io/limit-rps: '10'
    nginx.ingress.kubernetes.io/limit-burst-multiplier: '2'
    nginx.ingress.kubernetes.io/limit-allowlist: 10.0.0.0/8
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: minute
  annotations:
    nginx.ingress.kubernetes.io/limit-rpm: '100'
    nginx.ingress.kubernetes.io/limit-connections: '3'
    nginx.ingress.kubernetes.io/limit-whitelist: 192.168.0.0/16
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
