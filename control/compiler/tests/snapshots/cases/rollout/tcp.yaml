# A rollout splits the connections of a TCP proxy.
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
kind: TCPRoute
metadata: {name: db}
spec:
  parentRefs: [{group: '', kind: Service, name: db}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
