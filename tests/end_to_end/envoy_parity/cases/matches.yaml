requests:
- GET matches.test/header x-user:alice => 200 v1
- GET matches.test/header X-USER:alice => 200 v1
- GET matches.test/header x-user:Alice => 200 v3
- GET matches.test/header x-user:bobby => 200 v2
- GET matches.test/header => 200 v3
- GET matches.test/header x-user:carol x-user:alice => 200 v1
- GET matches.test/present x-debug:1 => 200 v1
- GET matches.test/present "x-debug:" => 200 v1
- GET matches.test/present => 200 v3
- GET matches.test/cookie "cookie:a=1; beta=yes" => 200 v1
- GET matches.test/cookie http:2 cookie:a=1 cookie:beta=yes => 200 v1
- GET matches.test/cookie cookie:nobeta=yes => 200 v3
- GET matches.test/without => 200 v1
- GET matches.test/without x-tier:free => 200 v3
- GET matches.test/without x-tier:gold => 200 v1
- GET matches.test/without x-bot:1 => 200 v3
- GET matches.test/query?v=1 => 200 v1
- GET matches.test/query?a=b&v=25 => 200 v2
- GET matches.test/query?v=x&v=1 => 200 v3
- GET matches.test/query?v=%31 => 200 v3
- GET matches.test/query?debug => 200 v2
- POST matches.test/both x-user:alice => 200 v1
- GET matches.test/both x-user:alice => 200 v3
- POST matches.test/both => 200 v3
- DELETE matches.test/method => 200 v1
- HEAD matches.test/method => 200 v3
- GET matches.test/pseudo?a=b => 200 v1
- GET matches.test/pseudo => 200 v3
- DELETE matches.test/pseudo?a=b => 200 v3
- GET matches.test/star => 200 v1
- GET matches.test/star x-bot:1 => 200 v3
- GET matches.test/literal x-id:a-b.c{id} => 200 v1
- GET matches.test/literal x-id:a/b{id} => 200 v3
- GET matches.test/authority => 200 v1
- gateway GET matches.test:8080/authority => 200 v3
- GET matches.test/scheme => 200 v2
- GET matches.test/source => 200 v2
- gateway GET matches.test/source => 200 v3
- GET matches.test/gateway => 200 v1
- gateway GET matches.test/gateway => 200 v2
- GET matches.test/port => 200 v2
- GET matches.test/REGEX/a?b=1 => 200 v1
- GET matches.test/a/../port => 200 v2 >path:/port
- 40x GET matches.test/weights => 200 v1|v2
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: matches}
spec:
  hosts: [matches.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match:
    - {uri: {exact: /header}, headers: {x-user: {exact: alice}}}
    - {uri: {exact: /present}, headers: {x-debug: {}}}
    - {uri: {exact: /cookie}, headers: {cookie: {regex: "(.*; )?beta=yes(;.*)?"}}}
    - {uri: {exact: /without}, withoutHeaders: {x-tier: {exact: free}, x-bot: {}}}
    - {uri: {exact: /query}, queryParams: {v: {exact: "1"}}}
    - {uri: {exact: /both}, method: {exact: POST}, headers: {x-user: {}}}
    - {uri: {exact: /method}, method: {regex: PUT|DELETE}, statPrefix: writes}
    - headers: {":path": {exact: "/pseudo?a=b"}, ":authority": {prefix: matches}}
      withoutHeaders: {":method": {exact: DELETE}}
    - {uri: {exact: /star}, withoutHeaders: {x-bot: {regex: "*"}}}
    - {uri: {exact: /literal}, headers: {x-id: {regex: '[\w-.]+\Q{\Eid}'}}}
    - {uri: {exact: /authority}, authority: {exact: matches.test}}
    - {uri: {exact: /scheme}, scheme: {exact: https}}
    - {uri: {exact: /source}, sourceNamespace: other}
    - {uri: {exact: /gateway}, gateways: [mesh]}
    - {uri: {exact: /port}, port: 81}
    - {uri: {regex: "/regex/[a-z]"}, ignoreUriCase: true}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match:
    - {uri: {exact: /header}, headers: {x-user: {prefix: bob}}}
    - {uri: {exact: /query}, queryParams: {v: {regex: "[0-9]+"}}}
    - {uri: {exact: /query}, queryParams: {debug: {}}}
    - {uri: {exact: /scheme}, scheme: {exact: http}}
    - {uri: {exact: /source}, sourceLabels: {app: client}}
    - {uri: {exact: /gateway}, gateways: [edge-ours, edge-envoy]}
    - {uri: {exact: /port}, port: 80}
    route: [{destination: {host: echo.test, subset: v2}}]
  - match: [{uri: {prefix: /weights}}]
    route:
    - {destination: {host: echo.test, subset: v1}, weight: 3}
    - {destination: {host: echo.test, subset: v2}, weight: 3}
    - {destination: {host: echo.test, subset: v3}, weight: 0}
  - route: [{destination: {host: echo.test, subset: v3}}]
