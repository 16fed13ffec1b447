# The scheme, the method and the authority are matched as headers.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match:
    - {scheme: {exact: http}, method: {exact: GET}, authority: {exact: shop.test}}
    - {scheme: {prefix: http}, method: {prefix: P}, authority: {prefix: shop.}}
    - {scheme: {regex: 'https?'}, method: {regex: GET|HEAD}, authority: {regex: 'shop\..*'}}
    route: [{destination: {host: web}}]
