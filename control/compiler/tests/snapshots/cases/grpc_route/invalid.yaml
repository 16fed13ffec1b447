# A GRPCRoute lacks some filters of an HTTPRoute, and a method match cannot be empty.
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - filters: [{type: RequestRedirect, requestRedirect: {}}]
  - filters: [{type: URLRewrite, urlRewrite: {}}]
  - filters: [{type: CORS, cors: {}}]
  - matches: [{method: {}}]
