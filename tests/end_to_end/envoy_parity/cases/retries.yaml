requests:
- GET retries.test/default x-do:503@v1 => 503 upstreams:v1
- GET retries.test/off x-do:503@v1 => 503 upstreams:v1
- GET retries.test/5xx x-do:500@v1 => 500 upstreams:v1,v1,v1
- GET retries.test/5xx x-do:once-500@v1 => 200 upstreams:v1,v1
- POST retries.test/5xx body:20000 x-do:once-500@v1 => 200 upstreams:v1,v1
- POST retries.test/5xx body:1 x-do:once-close@v1 => 200 upstreams:v1,v1
- GET retries.test/5xx x-do:404@v1 => 404 upstreams:v1
- GET retries.test/5xx x-do:503@v1,x-envoy-ratelimited=true@v1 => 503 upstreams:v1
- GET retries.test/gateway x-do:502@v1 => 502 upstreams:v1,v1
- GET retries.test/gateway x-do:500@v1 => 500 upstreams:v1
- GET retries.test/codes x-do:429@v1 => 429 upstreams:v1,v1
- GET retries.test/codes x-do:409@v1 => 409 upstreams:v1,v1
- GET retries.test/codes x-do:503@v1 => 503 upstreams:v1
- GET retries.test/codes x-do:403@v1,x-envoy-ratelimited=true@v1 => 403 upstreams:v1,v1
- POST retries.test/reset body:1 x-do:close@v1 => 503 upstreams:v1,v1
- GET retries.test/reset x-do:503@v1 => 503 upstreams:v1
- POST retries.test/unsent body:1 x-do:close@v1 => 503 upstreams:v1
- GET retries.test/grpc x-do:grpc-status=14@v1 => 200 upstreams:v1,v1
- GET retries.test/grpc x-do:grpc-status=8@v1 => 200 upstreams:v1,v1
- GET retries.test/grpc x-do:grpc-status=5@v1 => 200 upstreams:v1
- gateway GET retries.test/default x-envoy-retry-on:5xx x-do:500@v1 => 500 upstreams:v1
- GET remote.test/ x-do:500@v1 => 200 v2 upstreams:v1,v1,v2
- GET remote.test/near x-do:500@v1 => 500 upstreams:v1,v1,v1
- GET retries.test/slow-try x-do:once-20000ms@v1 => 200 upstreams:v1,v1 >x-envoy-expected-rq-timeout-ms:3000
- GET retries.test/timeout x-do:20000ms@v1 => 504 upstreams:v1
- request: POST retries.test/default http:2 content-type:application/grpc grpc-timeout:500m x-do:20000ms@v1 => 200 grpc-status:4
  difference: Envoy has another grpc-message.
- request: POST retries.test/timeout http:2 content-type:application/grpc grpc-timeout:500m x-do:20000ms@v1 => 200 grpc-status:4
  difference: On a route with a timeout, Envoy ends the call with UNAVAILABLE, as in Istio.
- GET retries.test/abort => 418 upstreams:none x-fault:yes
- POST retries.test/abort http:2 content-type:application/grpc => 200 grpc-status:2
- POST retries.test/status http:2 content-type:application/grpc => 200 grpc-status:14 upstreams:none
- 10x GET retries.test/never => 200 v1
- GET retries.test/delay => 200 v1
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: retries}
spec:
  hosts: [retries.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /off}}]
    retries: {attempts: 0}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /5xx}}]
    retries: {attempts: 2, retryOn: 5xx, backoff: 1ms}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /gateway}}]
    retries: {attempts: 1, retryOn: gateway-error}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /codes}}]
    retries: {attempts: 1, retryOn: "429,retriable-4xx,envoy-ratelimited"}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /reset}}]
    retries: {attempts: 1, retryOn: reset}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /unsent}}]
    retries: {attempts: 1, retryOn: "connect-failure,refused-stream,reset-before-request"}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /grpc}}]
    retries: {attempts: 1, retryOn: "cancelled,deadline-exceeded,internal,resource-exhausted,unavailable"}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /slow-try}}]
    retries: {attempts: 1, retryOn: 5xx, perTryTimeout: 3s}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /timeout}}]
    timeout: 3s
    retries: {attempts: 2, retryOn: 5xx}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /abort}}]
    fault: {abort: {httpStatus: 418, percentage: {value: 100}}}
    headers: {response: {set: {x-fault: "yes"}}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /status}}]
    fault: {abort: {grpcStatus: UNAVAILABLE, percentage: {value: 100}}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /never}}]
    fault: {abort: {httpStatus: 500}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /delay}}]
    fault: {delay: {fixedDelay: 50ms, percent: 100}}
    timeout: 10ms
    route: [{destination: {host: echo.test, subset: v1}}]
  - route: [{destination: {host: echo.test, subset: v1}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: remote}
spec:
  hosts: [remote.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: remote}
spec:
  host: remote.test
  trafficPolicy:
    loadBalancer: {localityLbSetting: {failoverPriority: [version]}}
    outlierDetection: {consecutive5xxErrors: 100}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: remote}
spec:
  hosts: [remote.test]
  http:
  - match: [{uri: {prefix: /near}}]
    retries: {attempts: 2, retryOn: 5xx}
    route: [{destination: {host: remote.test}}]
  - retries: {attempts: 2, retryOn: 5xx, retryRemoteLocalities: true}
    route: [{destination: {host: remote.test}}]
