# Default backends serve error pages, a backend without endpoints, and the requests that no rule matches.
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  default-backend-service: other/blog
  custom-http-errors: '503'
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/default-backend: api
    nginx.ingress.kubernetes.io/custom-http-errors: 404,500
    nginx.ingress.kubernetes.io/disable-proxy-intercept-errors: 'true'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: rpc, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: plain
spec:
  rules:
  - host: plain.test
    http: {paths: [{path: /app, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
