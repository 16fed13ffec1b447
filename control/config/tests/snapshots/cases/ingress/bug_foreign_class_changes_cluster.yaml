# The pinned behaviour is wrong: an Ingress of another class should change no xDS.
# It gets no route, but the cluster of its backend changes to round robin, which is the default of lbPolicy.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: foreign
  annotations:
    kubernetes.io/ingress.class: internal
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: api, port: {number: 80}}}}]}
