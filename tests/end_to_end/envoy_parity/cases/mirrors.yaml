requests:
- GET mirrors.test/one?a=b x-user:alice => 200 v2 upstreams:v1,v2 >path:/one?a=b >x-user:alice >host:mirrors.test
- gateway POST mirrors.test/one body:300000 => 200 v2 upstreams:v1,v2 >content-length:300000
- POST mirrors.test/one body:5000 transfer-encoding:chunked => 200 v2 upstreams:v1,v2
- POST mirrors.test/one body:5000 http:2 => 200 v2 upstreams:v1,v2
- GET mirrors.test/one x-do:500@v1 => 200 v2 upstreams:v1,v2
- POST mirrors.test/one body:1 x-do:close@v1 => 200 v2 upstreams:v1,v2
- GET mirrors.test/one x-do:60000ms@v1 => 200 v2 upstreams:v1,v2
- POST mirrors.test/one body:100 x-do:503@v2 => 503 v2 upstreams:v1,v2,v2
- POST mirrors.test/several body:5000 => 200 v2 upstreams:v1,v2,v3
- 10x GET mirrors.test/zero => 200 upstreams:v2
- GET mirrors.test/changed => 200 upstreams:v1,v2 >path:/new >x-set:yes
- GET mirrors.test/aborted => 500 upstreams:none
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: mirrors}
spec:
  hosts: [mirrors.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /one}}]
    route: [{destination: {host: echo.test, subset: v2}}]
    retries: {attempts: 1, retryOn: 5xx}
    mirror: {host: echo.test, subset: v1}
  - match: [{uri: {prefix: /several}}]
    route: [{destination: {host: echo.test, subset: v2}}]
    mirrors:
    - destination: {host: echo.test, subset: v1}
    - {destination: {host: echo.test, subset: v3}, percentage: {value: 100}}
  - match: [{uri: {prefix: /zero}}]
    route: [{destination: {host: echo.test, subset: v2}}]
    mirror: {host: echo.test, subset: v1}
    mirrorPercentage: {value: 0}
  - match: [{uri: {prefix: /changed}}]
    route: [{destination: {host: echo.test, subset: v2}}]
    rewrite: {uri: /new}
    headers: {request: {set: {x-set: "yes"}}}
    mirror: {host: echo.test, subset: v1}
    mirrorPercent: 100
  - match: [{uri: {prefix: /aborted}}]
    route: [{destination: {host: echo.test, subset: v2}}]
    fault: {abort: {httpStatus: 500, percentage: {value: 100}}}
    mirror: {host: echo.test, subset: v1}
