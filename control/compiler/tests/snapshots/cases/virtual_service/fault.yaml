# A route with a fault has no retries, which would hide the fault.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
  - name: http
    match: [{uri: {prefix: /http}}]
    route: [{destination: {host: web}}]
    fault: {delay: {fixedDelay: 2s, percentage: {value: 12.5}}, abort: {httpStatus: 503, percentage: {value: 100}}}
  - name: grpc
    route: [{destination: {host: web}}]
    fault: {delay: {fixedDelay: 1s, percent: 10}, abort: {grpcStatus: UNAVAILABLE, percentage: {value: 0.1}}}
