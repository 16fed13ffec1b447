# A rollout without its Service changes no xDS.
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: missing}
spec:
  stable: v1
  canary: v2
