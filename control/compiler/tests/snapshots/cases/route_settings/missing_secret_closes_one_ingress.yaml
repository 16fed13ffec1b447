# The oldest Ingress of a host lacks a Secret. Only its /admin is closed, and the host's redirect to HTTPS still works.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: admin
  annotations:
    nginx.ingress.kubernetes.io/force-ssl-redirect: 'true'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /admin, pathType: Exact, backend: {service: {name: api, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/force-ssl-redirect: 'true'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: admin}
spec:
  targetRefs: [{kind: Ingress, name: admin}]
  basicAuth: {secretName: missing}
