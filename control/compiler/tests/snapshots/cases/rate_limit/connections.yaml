# A limit on connections is a network filter.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  requests: 100
  per: minute
  unit: Connections
  by: [remote.ip]
