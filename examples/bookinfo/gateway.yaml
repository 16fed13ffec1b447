# Ingress: a gateway, and its routes.
#
# The Gateway selects its proxies by label and says where they listen. The VirtualService binds to it by name and
# routes only the public paths: the page, signing in and out, and the product API. Everything else gets status 404.
#
# bind keeps the gateway on loopback; without it, it listens on every address.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: bookinfo-gateway
spec:
  selector:
    istio: ingressgateway
  servers:
  - port:
      number: 8080
      name: http
      protocol: HTTP
    bind: 127.0.0.1
    hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: bookinfo
spec:
  hosts: ["*"]
  gateways: [bookinfo-gateway]
  http:
  - match:
    - uri: {exact: /}
    - uri: {exact: /productpage}
    - uri: {exact: /login}
    - uri: {exact: /logout}
    - uri: {prefix: /api/v1/products}
    route:
    - destination:
        host: productpage
        port: {number: 9080}
