# AUDIT, DENY and ALLOW policies become one filter each, and a dry run becomes its shadow rules.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: staff}
spec:
  selector: {matchLabels: {istio: edge}}
  rules: [{from: [{source: {namespaces: [default]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: nothing}
spec:
  selector: {matchLabels: {istio: edge}}
  action: ALLOW
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: admin}
spec:
  selector: {matchLabels: {istio: edge}}
  action: DENY
  rules: [{to: [{operation: {paths: [/admin*]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: trial, annotations: {istio.io/dry-run: 'true'}}
spec:
  selector: {matchLabels: {istio: edge}}
  action: DENY
  rules: [{to: [{operation: {methods: [DELETE]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: writes}
spec:
  selector: {matchLabels: {istio: edge}}
  action: AUDIT
  rules: [{to: [{operation: {notMethods: [GET]}}]}]
