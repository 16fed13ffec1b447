{{/* Generated. To update: UPDATE_DOCS=1 cargo test -p meshstore-kubernetes chart */ -}}
{{ if .Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/GatewayClass" -}}
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: meshstore
spec:
  controllerName: meshstore.io/gateway-controller
{{ end -}}
