# A RouteSettings wins over annotations. The redirect to HTTPS asks for no password.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/force-ssl-redirect: 'true'
    nginx.ingress.kubernetes.io/proxy-body-size: 8m
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: shop}
spec:
  targetRefs: [{kind: Ingress, name: shop}]
  basicAuth: {secretName: users}
  maxRequestBodyBytes: 1000
  idleTimeout: 5s
