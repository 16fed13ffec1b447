# The filters of a backend apply only to its share of the requests, after those of the rule.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-from, value: rule}]}}]
    backendRefs:
    - name: web
      port: 80
      weight: 3
      filters:
      - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-from, value: web}]}}
      - {type: ResponseHeaderModifier, responseHeaderModifier: {remove: [etag]}}
      - {type: URLRewrite, urlRewrite: {hostname: web.internal}}
      - {type: RequestMirror, requestMirror: {backendRef: {name: rpc, port: 80}}}
      - {type: CORS, cors: {allowOrigins: ['*']}}
    - name: api
      port: 80
      filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: {name: rpc, port: 80}}}]
    - name: rpc
      port: 80
      filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test}}]
