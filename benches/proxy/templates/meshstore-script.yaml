# A Lua script for the gateway.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: headers}
spec:
  selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: edge}}
  lua: {inlineCode: $script}
