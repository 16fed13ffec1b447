# The listener narrows a wildcard to its own hostname. There, the routes rank by the hostnames that they have written,
# before their paths and their ages. For a host that two routes have both written, the longer path still wins.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners: [{name: http, port: 80, protocol: HTTP, hostname: '*.shop.test'}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: a-wide}
spec:
  parentRefs: [{name: edge}]
  hostnames: ['*.test', www.shop.test]
  rules: [{matches: [{path: {value: /a/b}}], backendRefs: [{name: api, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: b-narrow}
spec:
  parentRefs: [{name: edge}]
  hostnames: ['*.shop.test', www.shop.test]
  rules: [{matches: [{path: {value: /a}}], backendRefs: [{name: web, port: 80}]}]
