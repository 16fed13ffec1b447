# A script applies to the listeners of its mode and ports. Envoy cannot select outbound requests by their port.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: one-port}
spec:
  selector: {matchLabels: {istio: edge}}
  match: [{ports: [{number: 8080}]}]
  lua: {inlineCode: 'function envoy_on_request(handle) handle:logInfo("one-port") end'}
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: calls}
spec:
  selector: {matchLabels: {app: client}}
  match: [{mode: CLIENT, ports: [{number: 80}]}]
  lua: {inlineCode: 'function envoy_on_request(handle) handle:logInfo("calls") end'}
