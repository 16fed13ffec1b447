# The pinned behaviour is wrong: the route should be closed.
# In nginx, this redirect keeps all clients away from /admin. Here it only gets a warning, and /admin is served.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/configuration-snippet: rewrite ^/admin /login redirect;
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
