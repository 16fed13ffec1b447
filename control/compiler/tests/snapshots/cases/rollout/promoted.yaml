# After the promotion, the canary gets all traffic.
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
  phase: Promoted
  weight: 100
