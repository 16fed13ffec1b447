# Annotations replace the default timeouts, retries and body limit, or turn them off.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: custom
  annotations:
    nginx.ingress.kubernetes.io/proxy-connect-timeout: '2'
    nginx.ingress.kubernetes.io/proxy-read-timeout: '120'
    nginx.ingress.kubernetes.io/proxy-send-timeout: '300'
    nginx.ingress.kubernetes.io/proxy-next-upstream: error http_502 non_idempotent
    nginx.ingress.kubernetes.io/proxy-next-upstream-tries: '5'
    nginx.ingress.kubernetes.io/proxy-body-size: 8m
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: disabled
  annotations:
    nginx.ingress.kubernetes.io/proxy-next-upstream: 'off'
    nginx.ingress.kubernetes.io/proxy-body-size: '0'
    nginx.ingress.kubernetes.io/proxy-request-buffering: 'off'
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /b, pathType: Exact, backend: {service: {name: api, port: {number: 80}}}}]}
