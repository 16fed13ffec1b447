# An auth-url becomes a subrequest to the cluster of its Service.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/auth-url: http://api.default.svc/check?realm=a
    nginx.ingress.kubernetes.io/auth-method: POST
    nginx.ingress.kubernetes.io/auth-signin: https://$host/oauth2/start
    nginx.ingress.kubernetes.io/auth-signin-redirect-param: next
    nginx.ingress.kubernetes.io/auth-request-redirect: /home
    nginx.ingress.kubernetes.io/auth-response-headers: X-User, X-Email, Proxy-Authorization
    nginx.ingress.kubernetes.io/auth-snippet: proxy_set_header X-Tenant blue;
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
