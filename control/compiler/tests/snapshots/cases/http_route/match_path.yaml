# Routes are sorted by precedence, not by their order. A prefix matches whole segments.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - {name: all, backendRefs: [{name: web, port: 80}]}
  - {name: short, matches: [{path: {type: PathPrefix, value: /a}}], backendRefs: [{name: web, port: 80}]}
  - {name: long, matches: [{path: {value: /a/b/}}], backendRefs: [{name: api, port: 80}]}
  - {name: regex, matches: [{path: {type: RegularExpression, value: '/[0-9]+'}}], backendRefs: [{name: web, port: 80}]}
  - {name: exact, matches: [{path: {type: Exact, value: /a}}], backendRefs: [{name: api, port: 80}]}
