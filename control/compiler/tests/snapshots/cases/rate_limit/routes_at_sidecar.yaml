# A sidecar knows neither routes nor API clients, so these fields get warnings.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  requests: 10
  per: second
  routes: [search]
  by: [api.client]
