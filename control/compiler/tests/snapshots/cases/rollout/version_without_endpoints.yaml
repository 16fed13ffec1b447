# No workload has the stable version. Its cluster gets the other workloads, except for the canary.
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: web}
spec:
  stable: v0
  canary: v2
