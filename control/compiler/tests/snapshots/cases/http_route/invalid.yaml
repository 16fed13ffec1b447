# A rule is rejected where Kubernetes rejects it, and for an expression that is not valid RE2.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{path: {value: a}}]
  - matches: [{path: {value: /a/../b}}]
  - matches: [{path: {type: RegularExpression, value: '('}}]
  - matches: [{method: get}]
  - backendRefs: [{name: web}]
  - timeouts: {request: 1s, backendRequest: 2s}
  - filters: [{type: CORS}]
  - filters: [{type: CORS, cors: {allowOrigins: [a.test, 'http://*.a.test:000080', 'http://*.a.test:+80']}}]
  - filters: [{type: RequestMirror, requestMirror: {backendRef: {name: web, port: 80}, fraction: {denominator: 0}}}]
  - filters: [{type: URLRewrite, urlRewrite: {}}, {type: URLRewrite, urlRewrite: {}}]
  - filters: [{type: URLRewrite, urlRewrite: {}}, {type: RequestRedirect, requestRedirect: {}}]
  - matches: [{path: {type: Exact}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /b}}}]
  - filters: [{type: RequestRedirect, requestRedirect: {}}]
    backendRefs: [{name: web, port: 80}]
