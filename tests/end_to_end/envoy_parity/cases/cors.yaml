requests:
- gateway OPTIONS cors.test/ origin:https://a.test access-control-request-method:PUT => 200 upstreams:none access-control-max-age:90
- OPTIONS cors.test/ origin:https://a.test access-control-request-method:DELETE => 200 access-control-allow-methods:GET,PUT
- OPTIONS cors.test/ origin:https://evil.test access-control-request-method:PUT => 200 v1 <access-control-allow-origin
- OPTIONS cors.test/ origin:https://a.test => 200 v1 access-control-allow-origin:https://a.test
- OPTIONS cors.test/ access-control-request-method:PUT => 200 v1
- GET cors.test/ origin:https://a.test => 200 v1 access-control-expose-headers:x-pages <access-control-allow-methods
- GET cors.test/ origin:http://localhost:3000 => 200 access-control-allow-credentials:true
- GET cors.test/ origin:https://www.b.test => 200 access-control-allow-origin:https://www.b.test
- GET cors.test/ origin:https://www.b.test.evil.test => 200 v1 <access-control-allow-origin
- GET cors.test/ origin:https://A.test => 200 <access-control-allow-origin
- GET cors.test/ => 200 <access-control-allow-origin
- request: GET cors.test/ x-do:vary=cookie@v1 => 200 "vary:cookie, Origin"
  difference: Envoy does not tell caches that the response depends on the origin.
- GET cors.test/ origin:https://a.test x-do:access-control-allow-origin=*@v1 => 200 access-control-allow-origin:https://a.test
- GET cors.test/ origin:https://evil.test x-do:access-control-allow-origin=*@v1 => 200 access-control-allow-origin:*
- POST cors.test/ body:1 origin:https://a.test x-do:close@v1 => 503 access-control-allow-origin:https://a.test
- GET cors.test/any origin:null => 200 access-control-allow-origin:null <access-control-allow-credentials
- OPTIONS cors.test/any origin:https://c.test access-control-request-method:PATCH access-control-request-headers:x-a
  => 200 access-control-allow-methods:PATCH access-control-allow-headers:x-a
- request: OPTIONS cors.test/any origin:https://c.test access-control-request-method:PATCH => 200 <access-control-allow-headers
  difference: Envoy sends the header without a value.
- OPTIONS cors.test/ignore origin:https://evil.test access-control-request-method:PUT => 200 upstreams:none <access-control-allow-origin
- GET cors.test/ignore origin:https://evil.test => 200 v1
- request: GET cors.test/direct origin:https://a.test => 200 access-control-allow-origin:https://a.test
  difference: Envoy ignores the policy of a route that does not forward.
- request: OPTIONS cors.test/vary origin:https://a.test access-control-request-method:PUT => 200 vary:origin
  difference: Envoy sets a route's headers in all its local replies but this one.
- OPTIONS cors.test/without origin:https://a.test access-control-request-method:PUT => 200 v2
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: cors}
spec:
  hosts: [cors.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /any}}]
    corsPolicy: {allowOrigin: ["*"], allowMethods: ["*"], allowHeaders: ["*"], allowCredentials: false}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /ignore}}]
    corsPolicy: {allowOrigins: [{exact: "https://a.test"}], unmatchedPreflights: IGNORE}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /direct}}]
    corsPolicy: {allowOrigins: [{exact: "https://a.test"}]}
    directResponse: {status: 200}
  - match: [{uri: {prefix: /vary}}]
    corsPolicy: {allowOrigins: [{exact: "https://a.test"}]}
    headers: {response: {add: {vary: origin}}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /without}}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - corsPolicy:
      allowOrigins: [{exact: "https://a.test"}, {prefix: "http://localhost:"}, {regex: 'https://[a-z]+\.b\.test'}]
      allowMethods: [GET, PUT]
      allowHeaders: [x-token, content-type]
      exposeHeaders: [x-pages]
      maxAge: 1m30s
      allowCredentials: true
    route: [{destination: {host: echo.test, subset: v1}}]
