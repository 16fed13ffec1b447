# The body of a direct response is a string, Base64, or absent.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match: [{uri: {prefix: /text}}]
    directResponse: {status: 503, body: {string: closed for today}}
    headers: {response: {set: {content-type: text/plain}}}
  - match: [{uri: {prefix: /bytes}}]
    directResponse: {status: 200, body: {bytes: aGVsbG8=}}
  - directResponse: {status: 418}
