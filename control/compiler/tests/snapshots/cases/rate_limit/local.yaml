# The selected sidecar enforces a limit on its inbound port. An Envoy denies what the limit would count.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  requests: 10
  per: second
  burst: 20
  unit: Requests
  scope: Local
