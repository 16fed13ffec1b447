# The settings of connections, at a gateway and at a sidecar.
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: gateway}
spec:
  selector: {matchLabels: {istio: edge}}
  connection:
    proxyProtocol: true
    proxyProtocolHttpsPort: 443
    trustForwardedHost: true
    numTrustedProxies: 2
    idleTimeout: 7s
    serverHeader: edge
---
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: sidecar}
spec:
  selector: {matchLabels: {app: web}}
  connection: {numTrustedProxies: 2}
