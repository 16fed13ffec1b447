# A Gateway for the routes of all namespaces.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: meshstore
  listeners: [{name: http, port: $port, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]
