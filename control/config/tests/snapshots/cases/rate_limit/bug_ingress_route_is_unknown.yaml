# The pinned behaviour is wrong: the warning says that the limit "limits nothing".
# The gateway has a route with this name, and enforces the limit. Validation does not look at Ingresses.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: shop}
spec:
  requests: 10
  per: second
  routes: [default.shop.web]
