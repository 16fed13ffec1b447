requests:
- GET redirects.test/path/a?b=c => 301 location:http://redirects.test/new?b=c upstreams:none
- gateway GET redirects.test:8080/path => 301 location:http://redirects.test:8080/new
- GET redirects.test/query?b=c => 302 location:http://redirects.test/new?from=old
- GET redirects.test/relative => 301 location:http://redirects.test/new
- POST redirects.test/prefix/a?b=c => 308 location:http://redirects.test/v2/a?b=c
- gateway GET redirects.test:8080/host => 303 location:http://other.test/host cache-control:no-store
- GET redirects.test/port => 307 location:http://redirects.test:8443/port
- gateway GET redirects.test:80/scheme => 301 location:https://redirects.test/scheme
- request: gateway GET redirects.test:8080/scheme => 301 location:https://redirects.test/scheme
  difference: Envoy keeps a port other than 80, although that port does not speak the new scheme.
- GET redirects.test/443 => 301 location:https://redirects.test/443
- gateway GET redirects.test/derived => 301 location:http://other.test:PORT/derived
- GET redirects.test/derived => 301 location:http://other.test/derived
- GET redirects.test/text => 200 text:closed content-type:text/plain upstreams:none
- HEAD redirects.test/text => 200 content-length:6
- GET redirects.test/json => 200 text:{} content-type:application/json
- GET redirects.test/bytes => 200 text:GIF
- GET redirects.test/empty => 204 <content-type
- POST redirects.test/down http:2 content-type:application/grpc => 200 grpc-status:14
- GET redirects.test/down => 503 retry-after:60
- GET redirects.test/none => 404
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: redirects}
spec:
  hosts: [redirects.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /path}}]
    redirect: {uri: /new}
  - match: [{uri: {prefix: /query}}]
    redirect: {uri: "/new?from=old", redirectCode: 302}
  - match: [{uri: {prefix: /relative}}]
    redirect: {uri: new}
  - match: [{uri: {prefix: /prefix}}]
    redirect: {prefixRewrite: /v2, redirectCode: 308}
  - match: [{uri: {prefix: /host}}]
    redirect: {authority: other.test, redirectCode: 303}
    headers: {response: {set: {cache-control: no-store}}}
  - match: [{uri: {prefix: /port}}]
    redirect: {port: 8443, redirectCode: 307}
  - match: [{uri: {prefix: /scheme}}]
    redirect: {scheme: https, derivePort: FROM_PROTOCOL_DEFAULT}
  - match: [{uri: {prefix: /443}}]
    redirect: {scheme: https, port: 443}
  - match: [{uri: {prefix: /derived}}]
    redirect: {authority: other.test, derivePort: FROM_REQUEST_PORT}
  - match: [{uri: {prefix: /text}}]
    directResponse: {status: 200, body: {string: closed}}
  - match: [{uri: {prefix: /json}}]
    directResponse: {status: 200, body: {string: "{}"}}
    headers: {response: {set: {content-type: application/json}}}
  - match: [{uri: {prefix: /bytes}}]
    directResponse: {status: 200, body: {bytes: R0lGAP8=}}
  - match: [{uri: {prefix: /empty}}]
    directResponse: {status: 204}
  - match: [{uri: {prefix: /down}}]
    directResponse: {status: 503, body: {string: later}}
    headers: {response: {add: {retry-after: "60"}}}
