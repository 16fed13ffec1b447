# A port that detects its protocol denies TCP while a filter for requests guards it.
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
kind: PeerAuthentication
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  mtls: {mode: STRICT}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: web}
spec:
  workloadSelector: {labels: {app: web}}
  ingress: [{port: {name: other, number: 9000}, bind: 10.0.0.1, defaultEndpoint: 127.0.0.1:9001}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  selector: {matchLabels: {app: web}}
  jwtRules: [{issuer: 'https://id.test', jwksUri: 'https://id.test/keys'}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: sso}
spec:
  selector: {matchLabels: {app: web}}
  action: CUSTOM
  provider: {name: sso}
  rules: [{}]
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: guard}
spec:
  selector: {matchLabels: {app: web}}
  phase: AUTHZ
  match: [{mode: SERVER}]
  lua: {inlineCode: 'function envoy_on_request(handle) handle:logInfo("guard") end'}
