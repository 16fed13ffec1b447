# A rollout splits the routes of an Ingress.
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
  phase: Paused
  weight: 25
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
