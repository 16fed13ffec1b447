# A pending challenge skips the listener's filters, and precedes the redirect of its host.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: istio-edge}
spec:
  selector: {istio: edge}
  servers: [{port: {name: http, number: 8080, protocol: HTTP}, hosts: [shop.test], tls: {httpsRedirect: true}}]
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: guard}
spec:
  selector: {matchLabels: {istio: edge}}
  match: [{ports: [{number: 8080}]}]
  lua: {inlineCode: 'function envoy_on_request(handle) handle:logInfo("guard") end'}
---
apiVersion: meshstore.io/v1
kind: AcmeCertificate
metadata: {name: shop-tls}
spec:
  challenges: {shop.test: token.thumbprint}
