# Each combination of these attributes has its own bucket. The limit is a dry run.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  requests: 100
  per: hour
  dryRun: true
  by: [source.principal, remote.ip, request.host, 'request.headers[x-tenant]', 'request.auth.claims[sub]']
