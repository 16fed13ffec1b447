# A rollout needs two different versions, and ascending steps below 100 percent.
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: web}
spec:
  stable: v1
  steps: [{weight: 100}]
---
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: api}
spec:
  stable: v1
  canary: v1
  steps: [{weight: 50, duration: 1s}, {weight: 10}]
---
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: rpc}
spec:
  stable: a|b
  canary: v2
  analysis: {minRequests: 0}
