# Each error names its line and its field.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: empty}
spec:
  hosts: [api]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
  - name: no-action
  - route: [{destination: {host: web}}]
    timeout: 90h
  - route: [{destination: {host: a_b}}]
  - route: [{weight: 1}]
  - route: [{destination: {host: web}}, {destination: {host: api}}]
  - match:
    - uri: {regex: '(?=x)'}
    - uri: {exact: /, prefix: /a}
    - headers:
        a b: {exact: x}
    route: [{destination: {host: web}}]
    retries: {attempts: 1, retryOn: 5xz}
    fault:
      abort: {httpStatus: 99}
      delay: {fixedDelay: 1s, percentage: {value: 101}}
    headers: {request: {set: {x: '%y'}}}
  - redirect: {uri: /, redirectCode: 200}
  - redirect: {uri: /x}
    rewrite: {uri: /}
