# A rule fails closed if its authorization service is missing or not granted, or if it has an unknown filter.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{path: {type: Exact, value: /missing}}]
    backendRefs: [{name: web, port: 80}]
    filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: {name: missing, port: 80}}}]
  - matches: [{path: {type: Exact, value: /not-granted}}]
    backendRefs: [{name: web, port: 80}]
    filters:
    - {type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {namespace: other, name: blog, port: 80}}}
  - backendRefs: [{name: web, port: 80}]
    filters: [{type: ExtensionRef, extensionRef: {group: example.com, kind: Waf, namespace: default, name: strict}}]
