# If the Ingresses of a host disagree about the redirect to HTTPS, only the paths that ask for it are redirected.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: forced
  annotations:
    nginx.ingress.kubernetes.io/ssl-redirect: 'false'
    nginx.ingress.kubernetes.io/force-ssl-redirect: 'true'
    nginx.ingress.kubernetes.io/preserve-trailing-slash: 'true'
spec:
  tls: [{hosts: [shop.test], secretName: missing}]
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: plain
  annotations:
    nginx.ingress.kubernetes.io/ssl-redirect: 'false'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /plain, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
