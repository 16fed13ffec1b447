# ConfigMaps have headers for requests, responses and the auth-url. A header that the class does not allow closes its route.
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  proxy-set-headers: default/requests
  add-headers: default/responses
  hide-headers: X-Powered-By,Server
  proxy-add-original-uri-header: 'true'
  global-allowed-response-headers: X-Price
---
apiVersion: v1
kind: ConfigMap
metadata: {name: requests}
data:
  X-Site: $host
---
apiVersion: v1
kind: ConfigMap
metadata: {name: responses}
data:
  X-Frame-Options: DENY
  X-Country: $geoip2_city
---
apiVersion: v1
kind: ConfigMap
metadata: {name: own}
data:
  X-Price: $5
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/custom-headers: default/own
    nginx.ingress.kubernetes.io/auth-url: http://api.default.svc.cluster.local/
    nginx.ingress.kubernetes.io/auth-proxy-set-headers: requests
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: closed
  annotations:
    nginx.ingress.kubernetes.io/custom-headers: default/responses
spec:
  rules:
  - host: closed.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
