# A header name that begins with @request.auth.claims matches a claim of a verified JWT.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match:
    - headers: {'@request.auth.claims.groups': {exact: admin}}
      withoutHeaders: {'@request.auth.claims.account.state': {exact: locked}}
    route: [{destination: {host: web}}]
