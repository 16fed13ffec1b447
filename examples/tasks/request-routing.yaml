# The user ada gets v2, all other users v1.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: httpbin
spec:
  hosts: [httpbin]
  http:
  - match:
    - headers:
        end-user: {exact: ada}
    route:
    - destination: {host: httpbin, subset: v2}
  - route:
    - destination: {host: httpbin, subset: v1}
