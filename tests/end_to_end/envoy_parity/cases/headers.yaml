requests:
- GET headers.test/plain => 200 >x-set:new >x-add:more x-set:new x-add:more
- GET headers.test/plain x-set:a x-set:b x-add:old x-gone:1 => 200 >x-set:new ">x-add:old, more" >x-gone
- GET headers.test/plain x-do:x-set=a@v1,x-add=old@v1,x-gone=1@v1 => 200 x-set:new "x-add:old, more" <x-gone
- GET headers.test/plain x-do:500@v1 => 500 x-set:new <x-envoy-upstream-service-time
- POST headers.test/plain body:1 x-do:close@v1 => 503 x-set:new
- GET headers.test/plain x-again:old => 200 >x-again:new
- GET headers.test/levels => 200 >x-level:destination >x-only:destination x-level:destination
- GET headers.test/weighted => 200 >x-level:route >host:route.test
- GET headers.test/typed => 200 content-type:application/json
- GET headers.test/host => 200 >host:inner.test >x-envoy-original-host:headers.test
- GET headers.test/rewrite/a?b=c => 200 >host:inner.test >path:/a?b=c >x-was:headers.test/rewrite/a?b=c
- GET headers.test/slash/a => 200 >path://a >x-envoy-original-path:/slash/a
- GET headers.test/every/a-b-c?d-e => 200 >path:/every/a_b_c?d-e
- GET headers.test/whole/7?a => 200 >path:/one?a
- gateway GET headers.test/variables x-client:forged => 200 >x-client:127.0.0.1 ">x-offer:20% off" >x-route:variables
- GET headers.test/variables x-forwarded-for:203.0.113.7 => 200 >x-client:203.0.113.7
- GET headers.test/variables x-tenant:blue => 200 >x-copy:blue ">x-way:GET HTTP/1.1 blue." >x-short:bl x-tenant:blue
- PUT headers.test/variables http:2 => 200 >x-copy ">x-way:PUT HTTP/2 ." <x-tenant
- GET headers.test/variables x-team:red => 200 >x-copy:red
- GET headers.test/variables x-tenant:a x-tenant:b => 200 >x-copy:a
- GET headers.test/variables x-tenant:%PROTOCOL% => 200 >x-copy:%PROTOCOL%
- GET headers.test/variables?page=7 x-do:404@v1 => 404 >x-page:7 x-code:404 x-from:v1
- request: POST headers.test/variables body:1 x-do:close@v1 => 503 x-code:503 x-flags:UC <x-from
  difference: In its local replies, Envoy writes 0 for the status.
- GET headers.test/moved x-old:1 => 200 >x-old >x-new
- GET headers.test/direct x-tenant:blue => 200 x-tenant:blue
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: headers}
spec:
  hosts: [headers.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /plain}}]
    headers:
      request: {set: {X-Set: new}, add: {x-add: more, x-again: new}, remove: [x-gone, x-again]}
      response: {set: {x-set: new}, add: {x-add: more}, remove: [X-Gone, x-envoy-upstream-service-time]}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /levels}}]
    headers: {request: {set: {x-level: route}}, response: {set: {x-level: route}}}
    route:
    - destination: {host: echo.test, subset: v1}
      headers: {request: {set: {x-level: destination, x-only: destination}}, response: {set: {x-level: destination}}}
  - match: [{uri: {prefix: /weighted}}]
    headers: {request: {set: {x-level: route, host: route.test}}}
    route:
    - destination: {host: echo.test, subset: v1}
      weight: 100
      headers: {request: {set: {x-level: destination, host: destination.test}}}
    - destination: {host: echo.test, subset: v2}
  - match: [{uri: {prefix: /typed}}]
    headers: {response: {add: {content-type: application/json}}}
    directResponse: {status: 200, body: {string: "{ }"}}
  - match: [{uri: {prefix: /host}}]
    headers: {request: {set: {Host: inner.test}}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /rewrite/}}]
    rewrite: {uri: /, authority: inner.test}
    headers: {request: {set: {x-was: "%REQ(:AUTHORITY)%%REQ(:PATH)%"}}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /slash}}]
    rewrite: {uri: /}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /every}}]
    rewrite: {uriRegexRewrite: {match: "-", rewrite: _}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {regex: "/whole/[0-9]"}}]
    rewrite: {uri: /one}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /variables}}]
    name: variables
    headers:
      request:
        set:
          x-client: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"
          x-copy: "%REQ(X-Tenant?X-Team)%"
          x-machine: "%HOSTNAME%"
          x-offer: 20%% off
          x-page: "%QUERY_PARAM(page)%"
          x-route: "%ROUTE_NAME%"
          x-short: "%REQ(x-tenant):2%"
          x-way: "%REQ(:METHOD)% %PROTOCOL% %REQ(x-tenant)%."
      response:
        set:
          x-code: "%RESPONSE_CODE%"
          x-endpoint: "%UPSTREAM_REMOTE_ADDRESS%"
          x-flags: "%RESPONSE_FLAGS%"
          x-from: "%RESP(backend)%"
          x-tenant: "%REQ(x-tenant)%"
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /moved}}]
    headers: {request: {set: {x-new: "%REQ(x-old)%"}, remove: [x-old]}}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /direct}}]
    headers: {response: {set: {x-tenant: "%REQ(x-tenant)%"}}}
    directResponse: {status: 200}
