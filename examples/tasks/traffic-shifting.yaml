# A quarter of the requests go to v2.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: httpbin
spec:
  hosts: [httpbin]
  http:
  - route:
    - destination: {host: httpbin, subset: v1}
      weight: 75
    - destination: {host: httpbin, subset: v2}
      weight: 25
