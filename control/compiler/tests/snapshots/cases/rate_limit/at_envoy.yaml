# An Envoy ignores a dry run, and a limit that may fail open. It denies what another limit counts, but no exemption.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: dry}
spec: {selector: {matchLabels: {app: web}}, requests: 10, per: second, dryRun: true}
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: lenient}
spec: {selector: {matchLabels: {app: web}}, requests: 10, per: second, scope: Global, failOpen: true}
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: strict}
spec:
  selector: {matchLabels: {app: web}}
  requests: 10
  per: second
  rules:
  - {to: [{operation: {paths: [/search/help]}}], cost: 0}
  - {to: [{operation: {paths: ['/search*']}}]}
