# What the rules match is denied if the provider is missing, or if policies name several.
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - name: opa
      envoyExtAuthzGrpc: {service: rpc.default.svc.cluster.local, port: 80}
    - name: sso
      envoyExtAuthzHttp: {service: api.default.svc.cluster.local, port: 80, includeRequestHeadersInCheck: [cookie]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: missing}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  action: CUSTOM
  provider: {name: missing}
  rules: [{to: [{operation: {paths: [/a]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: opa}
spec:
  selector: {matchLabels: {istio: edge}}
  action: CUSTOM
  provider: {name: opa}
  rules: [{to: [{operation: {paths: [/a]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: sso}
spec:
  selector: {matchLabels: {istio: edge}}
  action: CUSTOM
  provider: {name: sso}
  rules: [{to: [{operation: {paths: [/b]}}]}]
