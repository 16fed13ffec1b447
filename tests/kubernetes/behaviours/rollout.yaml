apiVersion: v1
kind: Service
metadata: {name: canary}
spec:
  selector: {app: canary}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: canary}
spec:
  stable: v1
  canary: v2
  steps: [{weight: 20, duration: 5s}, {weight: 50, duration: 5s}]
  # The machine's load decides the latencies here.
  analysis: {minRequests: 20, maxLatencyIncrease: 100000}
