# Two clusters, east.example and west.example, fail over to each other's reviews. Apply this in both.
apiVersion: meshstore.io/v1
kind: ServiceExport
metadata:
  name: reviews
spec:
  merge: true
---
# The policy for the local product page does not cover that of another cluster.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: reviews-for-peers
spec:
  selector:
    matchLabels: {app: reviews}
  rules:
  - from:
    - source: {trustDomains: [east.example, west.example], serviceAccounts: [bookinfo-productpage]}
    to:
    - operation: {methods: [GET]}
---
# Reading reviews changes nothing, so a request that fails with its workload may be retried.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: reviews
spec:
  hosts: [reviews]
  http:
  - route:
    - destination: {host: reviews}
    retries: {attempts: 4, retryOn: "connect-failure,reset"}
