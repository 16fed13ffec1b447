# The ConfigMap turns on compression, requires TLS 1.3, and exempts a path from passwords and from the HTTPS redirect.
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  use-gzip: 'true'
  gzip-types: text/css
  ssl-protocols: TLSv1.3
  force-ssl-redirect: 'true'
  no-auth-locations: /open
  no-tls-redirect-locations: /open
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/auth-type: basic
    nginx.ingress.kubernetes.io/auth-secret: users
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /open, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
