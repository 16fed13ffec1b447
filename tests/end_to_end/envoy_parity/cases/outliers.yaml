# Most hosts have the backend v1 only, so status 503 shows that it is ejected.
ready:
- GET eject-5xx.test/fail x-do:500@v1 => 503
- GET eject-gateway.test/fail x-do:502@v1 => 503
- GET eject-listed.test/fail x-do:429@v1 => 503
- GET eject-grpc.test/fail x-do:grpc-status=14@v1 content-type:application/grpc => 200 <backend
- GET eject-slow.test/fail x-do:20000ms@v1 => 503
- 12x GET eject-closed.test/fail => 200 v1
- 12x GET eject-local.test/fail => 200 v1
- 4x GET keep-resets.test/fail x-do:close@v1 => 503
requests:
- GET eject-5xx.test/ => 503 upstreams:none
- GET eject-gateway.test/ => 503 upstreams:none
- GET eject-listed.test/ => 503 upstreams:none
- GET eject-grpc.test/ => 503 upstreams:none
- GET eject-slow.test/ => 503 upstreams:none
- 8x GET eject-closed.test/ => 200 v1
- 8x GET eject-local.test/ x-do:500@v1 => 500 v1
- GET keep-resets.test/ => 200 v1
- 8x GET keep-4xx.test/ x-do:429@v1 => 429 v1
- 8x GET keep-500.test/ x-do:500@v1 => 500 v1
- 8x GET keep-unlisted.test/ x-do:500@v1 => 500 v1
- 8x GET panic.test/ x-do:500@v1 => 500 v1
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: outliers}
spec:
  hosts:
  - eject-5xx.test
  - eject-gateway.test
  - eject-listed.test
  - eject-grpc.test
  - eject-slow.test
  - keep-resets.test
  - keep-4xx.test
  - keep-500.test
  - keep-unlisted.test
  - panic.test
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: outliers-closed}
spec:
  hosts: [eject-closed.test, eject-local.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: 1}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: eject-5xx}
spec:
  host: eject-5xx.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 2, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: keep-4xx}
spec:
  host: keep-4xx.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 2, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: eject-grpc}
spec:
  host: eject-grpc.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 2, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: eject-gateway}
spec:
  host: eject-gateway.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 0, consecutiveGatewayErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: eject-slow}
spec:
  host: eject-slow.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 0, consecutiveGatewayErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: keep-500}
spec:
  host: keep-500.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 0, consecutiveGatewayErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: eject-listed}
spec:
  host: eject-listed.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 2, outlierDetectionHttpErrorCodes: [429, 502], baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: keep-unlisted}
spec:
  host: keep-unlisted.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 2, outlierDetectionHttpErrorCodes: [429, 502], baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: eject-closed}
spec:
  host: eject-closed.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: eject-local}
spec:
  host: eject-local.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN}
    outlierDetection:
      splitExternalLocalOriginErrors: true
      consecutiveLocalOriginFailures: 1
      consecutive5xxErrors: 0
      baseEjectionTime: 1h
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: keep-resets}
spec:
  host: keep-resets.test
  trafficPolicy:
    outlierDetection: {splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 0, consecutive5xxErrors: 1}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: panic}
spec:
  host: panic.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 1, minHealthPercent: 50, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: eject-slow}
spec:
  hosts: [eject-slow.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: eject-slow.test}}], timeout: 200ms}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: eject-closed}
spec:
  hosts: [eject-closed.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: eject-closed.test}}], retries: {attempts: 0}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: eject-local}
spec:
  hosts: [eject-local.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: eject-local.test}}], retries: {attempts: 0}}]
