# A route and each of its destinations can change headers.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - headers:
      request: {set: {x-set: route}, add: {x-client: '%DOWNSTREAM_REMOTE_ADDRESS%'}, remove: [x-debug]}
      response: {set: {cache-control: no-store}, add: {vary: cookie}, remove: [x-powered-by]}
    route:
    - destination: {host: web}
      weight: 1
      headers:
        request: {set: {x-set: web, host: web.internal}, add: {x-add: web}, remove: [cookie]}
        response: {set: {x-backend: web}, add: {x-via: web}, remove: [etag]}
    - {destination: {host: api}, weight: 1}
