# An empty matcher tests for presence. withoutHeaders also matches a request that lacks the header.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match:
    - headers: {x-a: {exact: a}, x-b: {prefix: b}, x-c: {regex: c+}, x-d: {}}
    - withoutHeaders: {x-a: {exact: a}, x-b: {prefix: b}, x-c: {regex: c+}, x-d: {}}
    - queryParams: {a: {exact: a}, b: {prefix: b}, c: {regex: c+}, d: {}}
    route: [{destination: {host: web}}]
