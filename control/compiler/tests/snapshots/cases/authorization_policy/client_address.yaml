# An Envoy sidecar finds the client's address by header mutations, but only if a policy reads it.
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  mtls: {mode: STRICT}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: office}
spec:
  selector: {matchLabels: {app: web}}
  rules: [{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}]
