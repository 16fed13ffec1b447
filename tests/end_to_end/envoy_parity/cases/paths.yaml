requests:
- GET paths.test/exact => 200 v1
- GET paths.test/exact?q=1 => 200 v1 >path:/exact?q=1
- GET paths.test/exact/ => 200 v3
- GET paths.test/prefix => 200 v2
- GET paths.test/prefix/a/b => 200 v2
- GET paths.test/prefixed => 200 v2
- GET paths.test/Prefix => 200 v3
- GET paths.test/CASE => 200 v1
- GET paths.test/item/42 => 200 v2
- GET paths.test/item/42/more => 200 v3
- GET paths.test/old/a?b=c => 200 v1 >path:/new/a?b=c
- GET paths.test/old => 200 v1 >path:/new
- GET paths.test/user/7/orders => 200 v2 >path:/orders/of/7
- gateway GET paths.test/exact => 200 v1
- gateway GET paths.test/old/a => 200 v1 >path:/new/a
- gateway GET unknown.test/ => 404
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: paths}
spec:
  hosts: [paths.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http:
  - match: [{uri: {exact: /exact}}]
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /prefix}}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - match: [{uri: {exact: /case}, ignoreUriCase: true}]
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {regex: "/item/[0-9]+"}}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - match: [{uri: {prefix: /old}}]
    rewrite: {uri: /new}
    route: [{destination: {host: echo.test, subset: v1}}]
  - match: [{uri: {prefix: /user/}}]
    rewrite: {uriRegexRewrite: {match: "/user/([^/]+)/(.*)", rewrite: '/\2/of/\1'}}
    route: [{destination: {host: echo.test, subset: v2}}]
  - route: [{destination: {host: echo.test, subset: v3}}]
