# Directives for headers are translated, and a harmless directive gets a warning. A server-snippet applies to the whole
# host.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/server-snippet: add_header X-Frame-Options DENY;
    nginx.ingress.kubernetes.io/configuration-snippet: |
      # deny all;
      more_set_headers "CSP: a 'self'; b #c" 'Server:';
      more_clear_headers X-Debug;
      add_header X-A 5%_${host} always;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header X-Admin '';
      proxy_set_header X-User $http_x_name
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: gzip
  annotations:
    nginx.ingress.kubernetes.io/configuration-snippet: gzip on;
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /gzip, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
