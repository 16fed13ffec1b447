# The old annotation for the class is accepted. Without rules, the default backend serves all hosts.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: ours
  annotations:
    kubernetes.io/ingress.class: public
spec:
  defaultBackend: {service: {name: web, port: {name: http}}}
