# A sectionName protects one rule of a route. For an Envoy, that rule is closed.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - {name: admin, matches: [{path: {value: /admin}}], backendRefs: [{name: web, port: 80}]}
  - {name: rest, backendRefs: [{name: web, port: 80}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: admin}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop, sectionName: admin}]
  basicAuth: {secretName: users, realm: Staff}
