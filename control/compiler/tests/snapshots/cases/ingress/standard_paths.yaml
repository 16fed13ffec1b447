# A standard class sorts paths by length, with an exact path first. Other requests go to the default backend.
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
metadata: {name: shop}
spec:
  ingressClassName: public
  defaultBackend: {service: {name: rpc, port: {number: 80}}}
  rules:
  - host: shop.test
    http:
      paths:
      - {path: /a, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /a, pathType: Exact, backend: {service: {name: api, port: {name: http}}}}
      - {path: /a/long/, pathType: ImplementationSpecific, backend: {service: {name: api, port: {number: 80}}}}
