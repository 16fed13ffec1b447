# The ConfigMap of a class has the defaults of annotations, and the settings for HSTS and for a proxy in front.
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  proxy-body-size: 2m
  proxy-read-timeout: '90'
  force-ssl-redirect: 'true'
  http-redirect-code: '301'
  hsts-max-age: '600'
  hsts-include-subdomains: 'false'
  hsts-preload: 'true'
  use-forwarded-headers: 'true'
  compute-full-forwarded-for: 'true'
  forwarded-for-header: X-Client-IP
  proxy-real-ip-cidr: 10.0.0.0/8
  enable-underscores-in-headers: 'true'
  location-snippet: more_clear_headers X-Debug;
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
