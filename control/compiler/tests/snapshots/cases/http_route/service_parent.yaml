# Sidecars apply a route whose parent is a Service. A rule with ExternalAuth is closed, because a client could evade its
# own sidecar.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{group: core, kind: Service, name: web}]
  rules:
  - {matches: [{method: GET}], backendRefs: [{name: api, port: 80}]}
  - matches: [{method: PUT}]
    backendRefs: [{name: web, port: 80}]
    filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: {name: rpc, port: 80}}}]
