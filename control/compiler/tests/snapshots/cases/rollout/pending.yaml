# Both versions have a cluster from the start, but the stable one gets all traffic. Steps and analysis do not reach
# proxies.
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: web}
spec:
  stable: v1
  canary: v2
  steps: [{weight: 10, duration: 1m}, {weight: 50}]
  analysis: {minRequests: 100, maxErrorRateIncrease: 0.5, maxLatencyIncrease: 20}
  progressDeadline: 5m
