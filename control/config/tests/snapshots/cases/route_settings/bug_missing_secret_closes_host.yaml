# The pinned behaviour is wrong: only /admin should be closed.
# The host's redirect to HTTPS is compiled as a route of its oldest Ingress. That Ingress lacks a Secret, so every path
# of the host gets status 503 over plain HTTP.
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
