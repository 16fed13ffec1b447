# A standard class reads no annotations. One that may restrict access closes its routes, and others get a warning.
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: public
  annotations:
    ingressclass.kubernetes.io/is-default-class: 'true'
spec:
  controller: meshstore.io/ingress-controller
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: 8m
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: admin
  annotations:
    nginx.ingress.kubernetes.io/auth-url: http://api.default.svc/
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /admin, pathType: Exact, backend: {service: {name: api, port: {number: 80}}}}]}
