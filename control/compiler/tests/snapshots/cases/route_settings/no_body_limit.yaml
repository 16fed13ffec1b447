# A body limit of 0 lifts the default limit of an Ingress.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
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
  maxRequestBodyBytes: 0
