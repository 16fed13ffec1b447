# The requests of a protected rule without its delegate do not fall through to the next rule.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - {name: admin, match: [{uri: {prefix: /admin}}], delegate: {name: missing}}
  - {name: rest, route: [{destination: {host: web}}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: admin}
spec: {targetRefs: [{kind: VirtualService, name: shop, sectionName: admin}], maxRequestBodyBytes: 10}
