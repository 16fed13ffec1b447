# Each match becomes a route, in the order of the resource.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - name: pages
    match:
    - {name: static, uri: {prefix: /static}, ignoreUriCase: true}
    - {name: home, uri: {exact: /home}, statPrefix: home}
    - {uri: {regex: '/api/v[0-9]+/.*'}}
    route: [{destination: {host: web}}]
  - route: [{destination: {host: api}}]
