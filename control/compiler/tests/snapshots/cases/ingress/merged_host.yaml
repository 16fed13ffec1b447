# The Ingresses of a host merge across namespaces. The oldest wins a path, and a newer one cannot take the host's TLS.
# An alias gets all routes.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/server-alias: alias.test
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: takeover
  namespace: other
  annotations:
    nginx.ingress.kubernetes.io/ssl-passthrough: 'true'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: blog, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: blog, namespace: other}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /blog, pathType: Exact, backend: {service: {name: blog, port: {number: 80}}}}]}
