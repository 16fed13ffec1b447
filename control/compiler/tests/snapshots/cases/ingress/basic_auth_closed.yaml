# A path is closed if its Secret is missing or lacks a ReferenceGrant, or if its type of authentication is unsupported.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: missing
  annotations:
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: missing
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /missing, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: not-granted
  namespace: other
  annotations:
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: default/users
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /blog, pathType: Exact, backend: {service: {name: blog, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: digest
  annotations:
    nginx.ingress.kubernetes.io/auth-type: digest
    nginx.ingress.kubernetes.io/auth-secret: users
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /digest, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
