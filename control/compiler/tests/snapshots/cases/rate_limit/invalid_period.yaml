# An unknown period is rejected when the document is parsed.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: weekly}
spec:
  requests: 5
  per: week
