# Authorization between the services. The first policy has no rules, so it allows nothing in this namespace. Each of the others allows calls to one
# workload from the callers that need it, by the service account in their certificates.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: deny-all
spec: {}
---
# External clients have no certificate. Which paths they reach is up to the gateway's routes.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: gateway
spec:
  selector:
    matchLabels: {istio: ingressgateway}
  rules:
  - {}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: productpage
spec:
  selector:
    matchLabels: {app: productpage}
  rules:
  - from:
    - source: {serviceAccounts: [bookinfo-gateway]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: details
spec:
  selector:
    matchLabels: {app: details}
  rules:
  - from:
    - source: {serviceAccounts: [bookinfo-productpage]}
    to:
    - operation: {methods: [GET]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: reviews
spec:
  selector:
    matchLabels: {app: reviews}
  rules:
  - from:
    - source: {serviceAccounts: [bookinfo-productpage]}
    to:
    - operation: {methods: [GET]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: ratings
spec:
  selector:
    matchLabels: {app: ratings}
  rules:
  - from:
    - source: {serviceAccounts: [bookinfo-reviews]}
    to:
    - operation: {methods: [GET]}
