# A GRPCRoute can have the ExternalAuth filter of an HTTPRoute.
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: {name: rpc, port: 80}}}]
    backendRefs: [{name: rpc, port: 80}]
