# A server with a wildcard host redirects its hosts, except those whose VirtualService names only another Gateway.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: redirecting}
spec:
  selector: {istio: edge}
  servers: [{port: {name: http, number: 8080, protocol: HTTP}, hosts: ['*.test'], tls: {httpsRedirect: true}}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: istio-edge}
spec:
  selector: {istio: edge}
  servers: [{port: {name: http, number: 8080, protocol: HTTP}, hosts: [plain.test, redirected.test]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: plain}
spec:
  hosts: [plain.test]
  gateways: [istio-edge]
  http:
  - route: [{destination: {host: web}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: redirected}
spec:
  hosts: [redirected.test]
  gateways: [istio-edge, redirecting]
  http: [{route: [{destination: {host: web}}]}]
