# A limit by address comes before the check of the API key. A limit by API client comes after it.
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: shop}
spec:
  hosts: [shop.test]
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: by-client}
spec:
  selector: {matchLabels: {istio: edge}}
  requests: 10
  per: second
  by: [api.client]
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: by-address}
spec:
  selector: {matchLabels: {istio: edge}}
  requests: 100
  per: second
  by: [remote.ip]
