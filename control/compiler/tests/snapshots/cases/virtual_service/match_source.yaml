# The compiler evaluates the source, the port and the gateway. A proxy gets only the routes that can match there.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: api}
spec:
  hosts: [api.default.svc.cluster.local]
  gateways: [mesh, istio-edge]
  http:
  - {name: other-namespace, match: [{sourceNamespace: other, gateways: [mesh]}], directResponse: {status: 201}}
  - {name: other-port, match: [{port: 9090}], directResponse: {status: 202}}
  - {name: gateway, match: [{gateways: [istio-edge], port: 8080}], directResponse: {status: 203}}
  - {name: other-client, match: [{sourceLabels: {app: other}}], directResponse: {status: 204}}
  - {name: client, match: [{sourceLabels: {app: client}, sourceNamespace: default}], directResponse: {status: 205}}
