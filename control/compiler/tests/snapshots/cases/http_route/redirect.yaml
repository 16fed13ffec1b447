# A redirect has status 302 by default. It sets its scheme's default port only to replace a port in the request's host.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{path: {value: /full}}]
    filters:
    - type: RequestRedirect
      requestRedirect:
        scheme: http
        hostname: new.test
        port: 8080
        path: {type: ReplaceFullPath, replaceFullPath: /new}
        statusCode: 301
  - matches: [{path: {value: /prefix}}]
    filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}]
  - filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]
