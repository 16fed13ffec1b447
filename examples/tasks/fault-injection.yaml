# The requests of the user ada fail, and those of bob wait. Others are not affected.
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
    fault:
      abort: {httpStatus: 500, percentage: {value: 100}}
    route:
    - destination: {host: httpbin, subset: v1}
  - match:
    - headers:
        end-user: {exact: bob}
    fault:
      delay: {fixedDelay: 2s, percentage: {value: 100}}
    route:
    - destination: {host: httpbin, subset: v1}
  - route:
    - destination: {host: httpbin, subset: v1}
