alone: true
requests:
# Headers. The operations of the namespace run after those of the mesh.
- gateway GET settings.test/ => 200 >x-level:namespace ">x-trail:mesh, namespace" >x-tenant:none x-frame-options:deny server:edge
- gateway GET settings.test/ x-level:a x-level:b x-tenant:blue => 200 >x-level:namespace >x-tenant:blue
- gateway GET settings.test/ x-do:x-frame-options=sameorigin@v1,x-powered-by=php@v1 => 200 x-frame-options:sameorigin <x-powered-by x-served-by:v1
- gateway GET settings.test/ x-old:a x-old:b x-new:forged => 200 >x-new:a >x-old
- gateway GET settings.test/ x-new:forged => 200 >x-new
- gateway GET settings.test/ x-old:%PROTOCOL% => 200 >x-new:%PROTOCOL%
- gateway GET settings.test/ x-client:forged => 200 >x-client:127.0.0.1
- gateway GET settings.test/ x-user:forged x-own:a => 200 >x-user >x-own:a
- GET settings.test/ x-old:a => 200 >x-old:a <x-frame-options
# Policies and routes see the request as the client has sent it.
- gateway GET settings.test/admin => 403 x-frame-options:deny upstreams:none
- gateway GET settings.test/ x-old:banned => 403 upstreams:none
- gateway GET settings.test/ => 200 v1
# Local replies.
- gateway GET unknown.test/ => 404 x-frame-options:deny <x-served-by
- gateway GET settings.test/moved => 301 x-frame-options:deny
- gateway POST settings.test/ body:1 x-do:close@v1 => 503 x-frame-options:deny
# Compression. The client decodes the body.
- gateway GET settings.test/ => 200 <content-encoding vary:Accept-Encoding
- gateway GET settings.test/ accept-encoding:gzip => 200 content-encoding:gzip <content-length vary:Accept-Encoding text:v1
- gateway GET settings.test/ "accept-encoding:gzip, deflate, br" http:2 => 200 content-encoding:br text:v1
- gateway GET settings.test/ accept-encoding:br;q=0.5,gzip => 200 content-encoding:gzip
- gateway GET settings.test/ accept-encoding:br;q=0,* => 200 content-encoding:gzip
- gateway GET settings.test/ accept-encoding:gzip;q=0.5,identity => 200 <content-encoding
- gateway GET settings.test/ accept-encoding:gzip;q=nan,br;q=x,;=, => 200 <content-encoding
- gateway GET settings.test/ accept-encoding:gzip x-do:etag=strong@v1,vary=origin@v1 => 200 etag:W/strong "vary:origin, Accept-Encoding"
- gateway GET settings.test/ accept-encoding:gzip x-do:etag=W/weak@v1 => 200 etag:W/weak content-encoding:gzip
- gateway GET settings.test/ accept-encoding:gzip x-do:cache-control=no-transform@v1 => 200 <content-encoding <vary
- gateway GET settings.test/ accept-encoding:gzip x-do:content-encoding=zstd@v1 => 200 content-encoding:zstd text:v1
- gateway GET settings.test/ accept-encoding:gzip x-do:206@v1 => 206 <content-encoding
- gateway GET settings.test/ accept-encoding:gzip x-do:204@v1 => 204 <content-encoding
- gateway HEAD settings.test/ accept-encoding:gzip => 200 <content-encoding vary:Accept-Encoding
# The body limit.
- gateway POST settings.test/ body:1000 => 200 v1
- gateway POST settings.test/admin body:1001 http:2 => 403
- request: gateway POST settings.test/ body:1001 => 413 x-frame-options:deny upstreams:none
  varies: Whether the connection closes depends on how much of the body has arrived.
- request: gateway POST settings.test/ body:1001 upgrade:websocket => 413 upstreams:none
  varies: Whether the connection closes depends on how much of the body has arrived.
- request: gateway POST settings.test/ body:1000 transfer-encoding:chunked => 200 v1
  varies: Envoy buffers the body, and forwards it with its length.
- request: gateway POST settings.test/ body:1001 transfer-encoding:chunked => 413
  varies: Our proxy streams the body, so the backend may see the start of the request.
- gateway POST settings.test/ body:20000 http:2 => 413 upstreams:none
- gateway POST settings.test/ content-type:Application/GRPC body:20000 http:2 => 413 upstreams:none
- gateway POST settings.test/a.B/C content-type:application/grpc accept-encoding:gzip body:20000 http:2 => 200 grpc-status:0 <content-encoding
- request: gateway POST settings.test/ content-type:application/grpc body:1001 => 200 grpc-status:2 upstreams:none
  difference: Envoy exempts a request with the content type of gRPC also over HTTP/1.1.
---
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: mesh, namespace: istio-system}
spec:
  headers:
    request: {set: {x-level: mesh}, add: {x-trail: mesh}}
    response:
      copy: [{from: backend, to: x-served-by}]
      remove: [x-powered-by]
      setIfAbsent: {x-frame-options: deny}
  compression: {algorithms: [brotli, gzip], minBytes: 1000}
  maxRequestBodyBytes: 1
  connection: {serverHeader: edge, idleTimeout: 60s}
---
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: namespace}
spec:
  headers:
    request:
      copy: [{from: x-old, to: x-new}]
      remove: [x-old]
      set:
        x-level: namespace
        x-client: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"
        x-user: "%REQ(x-absent)%"
        x-own: "%REQ(x-absent?X-Own)%"
      add: {x-trail: namespace}
      setIfAbsent: {x-tenant: none}
  compression: {minBytes: 3}
  maxRequestBodyBytes: 1000
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: settings}
spec:
  action: DENY
  rules:
  - to: [{operation: {paths: [/admin]}}]
    when: [{key: "request.headers[x-level]", notValues: [namespace]}]
  - when: [{key: "request.headers[x-old]", values: [banned]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: settings}
spec:
  hosts: [settings.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /moved}}]
    redirect: {uri: /}
  - match: [{uri: {prefix: /a.B/}}]
    route: [{destination: {host: v1, port: {number: 90}}}]
  - match: [{headers: {x-level: {exact: namespace}}}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - route: [{destination: {host: echo.test, subset: v1}}]
