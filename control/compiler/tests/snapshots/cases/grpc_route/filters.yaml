# A rule and its backends can change headers and mirror calls.
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - filters:
    - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-set, value: a}], remove: [x-debug]}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: api, port: 80}, percent: 5}}
    backendRefs:
    - name: rpc
      port: 80
      filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: x-via, value: rpc}]}}]
