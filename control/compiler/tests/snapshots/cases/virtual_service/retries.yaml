# Envoy takes the conditions and the status codes of retryOn in separate fields. 0 attempts turn retries off.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match: [{uri: {prefix: /all}}]
    route: [{destination: {host: web}}]
    retries:
      attempts: 3
      perTryTimeout: 2s
      retryOn: 503,gateway-error
      retryRemoteLocalities: true
      retryIgnorePreviousHosts: false
      backoff: 50ms
  - match: [{uri: {prefix: /conditions}}]
    route: [{destination: {host: web}}]
    retries: {attempts: 1, retryOn: '5xx, reset'}
  - match: [{uri: {prefix: /codes}}]
    route: [{destination: {host: web}}]
    retries: {attempts: 1, retryOn: '503,504,retriable-status-codes'}
  - match: [{uri: {prefix: /default-conditions}}]
    route: [{destination: {host: web}}]
    retries: {attempts: 4}
  - route: [{destination: {host: web}}]
    retries: {attempts: 0}
