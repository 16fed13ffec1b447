# As in Istio, the headers of a route come before those of its only destination, and the route's host wins.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - headers: {request: {set: {host: route}, add: {x-from: route}}}
    route:
    - destination: {host: web}
      headers: {request: {set: {host: destination}, add: {x-from: destination}}}
