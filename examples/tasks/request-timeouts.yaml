# A request that takes longer than half a second gets status 504. Try /delay/2.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: httpbin
spec:
  hosts: [httpbin]
  http:
  - timeout: 500ms
    route:
    - destination: {host: httpbin, subset: v1}
