requests:
- gateway GET delegates.test/cart/pay => 200 v2 >x-team:cart >x-owner
- gateway GET delegates.test/cart/list => 200 v1 >x-owner:root
- GET delegates.test/cart/list x-do:500@v1 => 500 upstreams:v1,v1
- GET delegates.test/basket/list x-beta:1 => 200 v2
- GET delegates.test/cart/old => 301 location:http://delegates.test/cart/list
- GET delegates.test/admin => 200 v3
- GET delegates.test/other x-beta:1 => 200 v3
- GET delegates.test/private => 200 v3
- GET delegates.test/missing => 200 v3
# Several virtual services for one host.
- gateway GET a.merged.test/first => 200 v1
- gateway GET a.merged.test/second => 200 v2
- gateway GET a.merged.test/other => 200 v1
- gateway GET b.merged.test/second => 200 v3
- gateway GET merged.test/ => 404
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: delegates}
spec:
  hosts: [delegates.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /cart/}}, {uri: {prefix: /basket/}}]
    delegate: {name: cart, namespace: cart}
    headers: {request: {set: {x-owner: root}}}
    retries: {attempts: 1, retryOn: 5xx}
  - match: [{uri: {prefix: /private}}]
    delegate: {name: private, namespace: cart}
  - match: [{uri: {prefix: /missing}}]
    delegate: {name: missing}
  - route: [{destination: {host: echo.test, subset: v3}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: cart, namespace: cart}
spec:
  http:
  - match: [{uri: {exact: /cart/pay}}, {headers: {x-beta: {}}}]
    headers: {request: {set: {x-team: cart}}}
    route: [{destination: {host: echo.test, subset: v2}}]
  - match: [{uri: {prefix: /cart/old}}]
    redirect: {uri: /cart/list}
  - match: [{uri: {prefix: /admin}}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - route: [{destination: {host: echo.test, subset: v1}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: private, namespace: cart}
spec:
  exportTo: [.]
  http: [{route: [{destination: {host: echo.test, subset: v1}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: merged-1}
spec:
  hosts: [a.merged.test]
  gateways: [edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /first}}, {uri: {prefix: /}}]
    route: [{destination: {host: echo.test, subset: v1}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: merged-2}
spec:
  hosts: [a.merged.test]
  gateways: [edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /first}}, {uri: {prefix: /second}}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - route: [{destination: {host: echo.test, subset: v3}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: merged-wildcard}
spec:
  hosts: ["*.merged.test"]
  gateways: [edge-ours, edge-envoy]
  http: [{route: [{destination: {host: echo.test, subset: v3}}]}]
