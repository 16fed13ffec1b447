apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: no-admin-from-outside
spec:
  targetRefs:
  - {group: gateway.networking.k8s.io, kind: Gateway, name: edge}
  action: DENY
  rules:
  - to:
    - operation: {paths: ["/admin*"]}
