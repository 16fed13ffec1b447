# A rewrite replaces the host, the path or its prefix. Removing a prefix leaves one slash.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{path: {value: /full}}]
    backendRefs: [{name: web, port: 80}]
    filters:
    - {type: URLRewrite, urlRewrite: {hostname: web.internal, path: {type: ReplaceFullPath, replaceFullPath: /new}}}
  - matches: [{path: {value: /prefix}}]
    backendRefs: [{name: web, port: 80}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}]
  - matches: [{path: {value: /strip}}]
    backendRefs: [{name: web, port: 80}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]
