# A gateway limits routes by their names. The name of a rule alone matches nothing, and gets a warning.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - {name: cart, backendRefs: [{name: web, port: 80}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: search}
spec:
  hosts: [search.test]
  gateways: [istio-edge]
  http:
  - {name: search, route: [{destination: {host: api}}]}
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: edge}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}]
  requests: 10
  per: second
  routes: [search, shop, shop.cart, default.shop.cart, cart]
  by: [route.name]
