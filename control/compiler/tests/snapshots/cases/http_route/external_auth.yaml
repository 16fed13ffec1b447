# The built-in proxy calls an HTTP or a gRPC authorization service. For an Envoy, the routes are closed.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{path: {type: Exact, value: /http}}]
    backendRefs: [{name: web, port: 80}]
    filters:
    - type: ExternalAuth
      externalAuth:
        protocol: HTTP
        backendRef: {group: '', kind: Service, namespace: default, name: api, port: 80}
        http: {path: /check, allowedHeaders: [cookie], allowedResponseHeaders: [x-user]}
        forwardBody: {maxSize: 1024}
  - backendRefs: [{name: web, port: 80}]
    filters:
    - type: ExternalAuth
      externalAuth: {protocol: GRPC, backendRef: {name: rpc, port: 80}, grpc: {allowedHeaders: [x-token]}}
