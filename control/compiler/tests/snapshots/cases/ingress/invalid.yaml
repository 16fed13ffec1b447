# An Ingress needs a rule or a default backend, absolute paths, and one port for each backend.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: empty}
spec:
  ingressClassName: public
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - http: {paths: [{path: a, pathType: Prefix, backend: {service: {name: web, port: {name: http, number: 80}}}}]}
