# The weight of the state splits the default routes of sidecars, and an HTTPRoute.
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: web}
spec:
  stable: v1
  canary: v2
---
apiVersion: meshstore.io/v1
kind: RolloutState
metadata: {name: web}
spec:
  rolloutRevision: 101
  stable: v1
  canary: v2
  phase: Progressing
  weight: 10
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs: [{name: web, port: 80}]
