# A missing Secret, key or ReferenceGrant closes the rule. A missing target is reported.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - {name: password, matches: [{method: GET}], backendRefs: [{name: web, port: 80}]}
  - {name: login, matches: [{method: PUT}], backendRefs: [{name: web, port: 80}]}
  - {name: external, backendRefs: [{name: web, port: 80}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: password}
spec:
  targetRefs: [{name: shop, sectionName: password}]
  basicAuth: {secretName: missing}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: login}
spec:
  targetRefs: [{name: shop, sectionName: login}]
  oidc: {issuer: 'https://login.test', clientId: shop, secretName: users}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: external}
spec:
  targetRefs: [{name: shop, sectionName: external}]
  externalAuth: {backendRef: {namespace: other, name: blog, port: 80}}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: lost}
spec:
  targetRefs: [{name: missing}, {name: shop, sectionName: missing}]
  idleTimeout: 5s
