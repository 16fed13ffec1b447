apiVersion: meshstore.io/v1
kind: Rollout
metadata:
  name: reviews
spec:
  stable: v1
  canary: v2
  steps:
  - {weight: 5, duration: 10m}
  - {weight: 50, duration: 30m}
  analysis:
    minRequests: 200
    maxErrorRateIncrease: 0.5
    maxLatencyIncrease: 25
