# A redirect becomes a route of its own. A block with an unknown directive closes only its own requests.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/configuration-snippet: rewrite ^/admin /login redirect;
    nginx.ingress.kubernetes.io/server-snippet: location /lua { content_by_lua_file page.lua; }
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
