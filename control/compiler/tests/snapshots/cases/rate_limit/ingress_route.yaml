# A limit can name the route of an Ingress, and gets no warning.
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
