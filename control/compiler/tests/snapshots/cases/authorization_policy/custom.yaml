# A provider checks what the shadow rules of its policies match. A dry run may name a second provider.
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
  ingress: [{port: {name: tcp, number: 9000, protocol: TCP}, bind: 10.0.0.1, defaultEndpoint: 127.0.0.1:9001}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: checked}
spec:
  selector: {matchLabels: {app: web}}
  action: CUSTOM
  provider: {name: opa}
  rules: [{from: [{source: {notIpBlocks: [10.0.0.0/8]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: trial, annotations: {istio.io/dry-run: 'true'}}
spec:
  selector: {matchLabels: {app: web}}
  action: CUSTOM
  provider: {name: sso}
  rules: [{}]
