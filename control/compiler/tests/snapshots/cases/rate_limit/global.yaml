# A global limit can fail open or closed. A target can be a Service.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: daily}
spec:
  targetRefs: [{kind: Service, name: web, namespace: default}]
  requests: 1000
  per: day
  scope: Global
  failOpen: true
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: monthly}
spec:
  selector: {matchLabels: {app: web}}
  requests: 20000
  per: month
  scope: Global
  failClosed: true
