# A quota must be global and has no burst. A connection has no route and no host.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: quota}
spec:
  requests: 10
  per: day
  burst: 20
  failOpen: true
  failClosed: true
  by: [source.ip]
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: cost}
spec:
  requests: 5
  per: hour
  rules: [{cost: 6}]
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: connections}
spec:
  unit: Connections
  routes: [shop]
  by: [request.host]
