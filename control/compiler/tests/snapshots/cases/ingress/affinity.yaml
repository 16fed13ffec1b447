# The affinity cookie has the path of the Ingress, unless annotations set its attributes.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: plain
  annotations:
    nginx.ingress.kubernetes.io/affinity: cookie
    nginx.ingress.kubernetes.io/session-cookie-expires: '30'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: custom
  annotations:
    nginx.ingress.kubernetes.io/affinity: cookie
    nginx.ingress.kubernetes.io/session-cookie-name: route
    nginx.ingress.kubernetes.io/session-cookie-path: /
    nginx.ingress.kubernetes.io/session-cookie-domain: shop.test
    nginx.ingress.kubernetes.io/session-cookie-max-age: '60'
    nginx.ingress.kubernetes.io/session-cookie-samesite: Lax
    nginx.ingress.kubernetes.io/session-cookie-secure: 'true'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
