requests:
# Matches and their precedence
- gateway GET match.gw.test/other => 200 v1
- gateway GET match.gw.test/cart => 200 v2
- gateway GET match.gw.test/cart/ => 200 v2
- gateway GET match.gw.test/cart?a=1 => 200 v2
- gateway GET match.gw.test/cartoon => 200 v1
- gateway GET match.gw.test/Cart => 200 v1
- gateway GET match.gw.test/cart/pay => 200 v3
- gateway GET match.gw.test/cart/pay/ => 200 v2
- gateway DELETE match.gw.test/cart/pay => 200 v3
- gateway DELETE match.gw.test/cart x-beta:yes => 200 v1
- gateway GET match.gw.test/cart?dry=yes x-beta:yes => 200 v3
- gateway GET match.gw.test/cart x-beta:YES => 200 v2
- gateway GET match.gw.test/cart x-beta:yes x-team:blue7 => 200 v1
- gateway GET match.gw.test/cart x-team:blue7 => 200 v2
- gateway GET match.gw.test/cart?a=1&dry=yes => 200 v1
- gateway GET match.gw.test/cart?Dry=yes => 200 v2
- gateway GET match.gw.test/cart?dry=no&dry=yes => 200 v2
- gateway GET match.gw.test/item/42 => 200 v3
- gateway GET match.gw.test/item/42x => 200 v1
- gateway GET match.gw.test/cart/of/another/route x-beta:yes => 200 v1
- gateway GET match.gw.test:1234/cart => 200 v2
# Rewrites
- gateway GET rewrite.gw.test/old => 200 >path:/new
- gateway GET rewrite.gw.test/old/ => 200 >path:/new/
- gateway GET rewrite.gw.test/old/a?b=c => 200 >path:/new/a?b=c
- gateway GET rewrite.gw.test/strip?b=c => 200 >path:/?b=c
- gateway GET rewrite.gw.test/strip/a => 200 >path:/a
- gateway GET rewrite.gw.test/full/a?b=c => 200 >path:/$one?b=c >host:inner.test
- gateway GET rewrite.gw.test/a => 200 >path:/root/a
- gateway GET rewrite.gw.test/backend/a => 200 >path:/own/a >host:inner.test
# Redirects
- gateway GET redirect.gw.test/scheme?a=1 => 301 location:https://redirect.gw.test/scheme?a=1
- gateway GET redirect.gw.test:8080/scheme => 301 location:https://redirect.gw.test:443/scheme
- gateway GET redirect.gw.test/host => 302 location:http://new.test:PORT/host
- gateway GET redirect.gw.test:8080/usual => 303 location:http://new.test/usual
- gateway GET redirect.gw.test/strip/a => 307 location:https://redirect.gw.test:8443/a
- gateway GET redirect.gw.test/strip => 307 location:https://redirect.gw.test:8443/
- gateway POST redirect.gw.test/full/a?b=c => 308 location:http://redirect.gw.test:PORT/moved?b=c cache-control:no-store
- gateway GET redirect.gw.test/backend => 302 upstreams:none
# Headers, mirrors, CORS
- gateway GET filter.gw.test/headers x-env:test x-debug:1 => 200 >x-env:100% >x-debug >x-via:edge
- gateway GET filter.gw.test/headers x-via:phone => 200 '>x-via:phone, edge'
- gateway GET filter.gw.test/headers x-do:x-secret=1@v1 => 200 x-served:shop <x-secret
- 60x gateway GET filter.gw.test/backends => 200 v1|v2|v3 >x-group:own
- gateway POST filter.gw.test/mirror body:100 x-do:500@v2 => 200 v1 upstreams:v1,v2,v3
- gateway GET filter.gw.test/no-mirror => 200 upstreams:v1
- gateway GET filter.gw.test/cors origin:https://app.test => 200 v1 access-control-allow-origin:https://app.test access-control-expose-headers:x-total
- gateway GET filter.gw.test/cors origin:https://a.b.pages.test => 200 access-control-allow-credentials:true
- gateway GET filter.gw.test/cors origin:https://evilpages.test => 200 v1 <access-control-allow-origin
- request: gateway OPTIONS filter.gw.test/cors origin:https://app.test access-control-request-method:PUT => 200 upstreams:none access-control-allow-methods:PUT access-control-max-age:5
  difference: Envoy sends an empty access-control-allow-headers, which the specification wants left out.
- gateway OPTIONS filter.gw.test/cors origin:https://app.test access-control-request-method:PUT access-control-request-headers:x-a => 200 access-control-allow-headers:x-a
- request: gateway OPTIONS filter.gw.test/cors origin:http://app.test access-control-request-method:PUT => 200 upstreams:none <access-control-allow-origin
  difference: Envoy sends the other CORS headers also to an origin that is not allowed.
- gateway GET filter.gw.test/extension => 500 upstreams:none
# Backends, timeouts, retries
- 40x gateway GET backend.gw.test/weights => 200 v1|v2
- gateway GET backend.gw.test/zero => 500 upstreams:none
- gateway GET backend.gw.test/none => 500
- gateway GET backend.gw.test/missing => 500
- gateway GET backend.gw.test/kind => 500 upstreams:none
- gateway GET backend.gw.test/hostname => 200 v2
- gateway GET backend.gw.test/unmatched => 404
- gateway GET backend.gw.test/request x-do:20000ms@v1 => 504 upstreams:v1
- gateway GET backend.gw.test/attempt x-do:20000ms@v1 => 504 upstreams:v1
- gateway GET backend.gw.test/retry x-do:once-502@v1 => 200 upstreams:v1,v1
- gateway GET backend.gw.test/retry x-do:500@v1 => 500 upstreams:v1
- gateway GET team.gw.test/granted => 200 v1
- gateway GET team.gw.test/not-granted => 500 upstreams:none
# gRPC
- gateway POST grpc.gw.test/shop.Orders/Put http:2 content-type:application/grpc => 200 v1
- gateway POST grpc.gw.test/shop.Orders/Get http:2 content-type:application/grpc => 200 v2 >x-cached:yes
- gateway POST grpc.gw.test/shop.Orders/Put http:2 content-type:application/grpc x-beta:yes => 200 v3
- gateway POST grpc.gw.test/shop.Stock/Put http:2 content-type:application/grpc => 200 v3
- gateway POST grpc.gw.test/bank.v2.Loans/Get http:2 content-type:application/grpc => 200 v3
- gateway POST grpc.gw.test/shop.OrdersArchive/Get http:2 content-type:application/grpc => 200 grpc-status:12 upstreams:none
- gateway POST grpc.gw.test/shop.Gone/Get http:2 content-type:application/grpc => 200 grpc-status:14
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: {proxy}}
spec:
  gatewayClassName: istio
  # Istio's Gateway has the same address and port.
  addresses: [{value: 127.0.0.1}]
  listeners:
  - {name: http, port: {port:80}, protocol: HTTP, hostname: "*.gw.test", allowedRoutes: {namespaces: {from: All}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: match-a}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [match.gw.test]
  rules:
  - backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /cart/}}]
    backendRefs: [{name: v2, port: 80}]
  - matches:
    - {path: {value: /cart}, queryParams: [{name: dry, value: "yes"}]}
    - {path: {value: /cart}, method: DELETE}
    - {path: {value: /cart}, headers: [{name: x-beta, value: "yes"}, {name: x-team, type: RegularExpression, value: "blue[0-9]"}]}
    backendRefs: [{name: v1, port: 80}]
  - matches:
    - {path: {value: /cart}, headers: [{name: X-Beta, value: "yes"}, {name: x-beta, value: ignored}]}
    - {path: {type: Exact, value: /cart/pay}}
    - {path: {type: RegularExpression, value: "/item/[0-9]+"}}
    backendRefs: [{name: v3, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: match-b}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [match.gw.test]
  rules:
  - matches: [{path: {value: /cart}}, {path: {value: /cart/of}}]
    backendRefs: [{name: v1, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: rewrite}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [rewrite.gw.test]
  rules:
  - matches: [{path: {value: /old}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new/}}}]
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /strip}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /full}}]
    filters: [{type: URLRewrite, urlRewrite: {hostname: inner.test, path: {type: ReplaceFullPath, replaceFullPath: /$one}}}]
    backendRefs: [{name: v1, port: 80}]
  - filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /root}}}]
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /backend}}]
    filters: [{type: URLRewrite, urlRewrite: {hostname: inner.test}}]
    backendRefs:
    - {name: v1, port: 80, filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /own}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: redirect}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [redirect.gw.test]
  rules:
  - matches: [{path: {value: /scheme}}]
    filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 301}}]
  - matches: [{path: {value: /host}}]
    filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test}}]
  - matches: [{path: {value: /usual}}]
    filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test, port: 80, statusCode: 303}}]
  - matches: [{path: {value: /strip}}]
    filters:
    - {type: RequestRedirect, requestRedirect: {scheme: https, port: 8443, statusCode: 307, path: {type: ReplacePrefixMatch, replacePrefixMatch: ""}}}
  - matches: [{path: {value: /full}}]
    filters:
    - {type: RequestRedirect, requestRedirect: {statusCode: 308, path: {type: ReplaceFullPath, replaceFullPath: /moved}}}
    - {type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: cache-control, value: no-store}]}}
  - matches: [{path: {value: /backend}}]
    backendRefs: [{name: v1, port: 80, filters: [{type: RequestRedirect, requestRedirect: {hostname: new.test}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: filter}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [filter.gw.test]
  rules:
  - matches: [{path: {value: /headers}}]
    filters:
    - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Env, value: 100%}], add: [{name: x-via, value: edge}], remove: [X-Debug]}}
    - {type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: x-served, value: shop}], remove: [x-secret]}}
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /backends}}]
    filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: x-group, value: rule}]}}]
    backendRefs:
    - {name: v1, port: 80, filters: &own [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-group, value: own}]}}]}
    - {name: v2, port: 80, filters: *own}
    - {name: v3, port: 80, filters: *own}
  - matches: [{path: {value: /mirror}}]
    filters:
    - {type: RequestMirror, requestMirror: {backendRef: {name: v2, port: 80}}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: v3, port: 80}, fraction: {numerator: 7, denominator: 7}}}
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /no-mirror}}]
    filters:
    - {type: RequestMirror, requestMirror: {backendRef: {name: v2, port: 80}, percent: 0}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: nobody, port: 80}}}
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /cors}}]
    filters:
    - type: CORS
      cors:
        allowOrigins: ["https://app.test:443", "https://*.pages.test"]
        allowCredentials: true
        allowMethods: ["*"]
        allowHeaders: ["*"]
        exposeHeaders: [x-total]
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /extension}}]
    filters: [{type: ExtensionRef, extensionRef: {group: example.com, kind: Login, name: staff}}]
    backendRefs: [{name: v1, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: backend}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [backend.gw.test]
  rules:
  - matches: [{path: {value: /weights}}]
    backendRefs: [{name: v1, port: 80}, {name: v2, port: 80}, {name: v3, port: 80, weight: 0}, {name: nobody, port: 80, weight: 0}]
  - matches: [{path: {value: /zero}}]
    backendRefs: [{name: v1, port: 80, weight: 0}]
  - matches: [{path: {value: /none}}]
  - matches: [{path: {value: /missing}}]
    backendRefs: [{name: nobody, port: 80}]
  - matches: [{path: {value: /kind}}]
    backendRefs: [{group: example.com, kind: Bucket, name: v1}]
  - matches: [{path: {value: /hostname}}]
    backendRefs: [{group: networking.istio.io, kind: Hostname, name: v2.default.svc.cluster.local, port: 80}]
  - matches: [{path: {value: /request}}]
    timeouts: {request: 2s}
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /attempt}}]
    timeouts: {request: 0s, backendRequest: 2s}
    backendRefs: [{name: v1, port: 80}]
  - matches: [{path: {value: /retry}}]
    retry: {codes: [502], attempts: 1}
    backendRefs: [{name: v1, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: team, namespace: team}
spec:
  parentRefs: [{name: ours, namespace: default}, {name: envoy, namespace: default}]
  hostnames: [team.gw.test]
  rules:
  - matches: [{path: {value: /granted}}]
    backendRefs: [{name: v1, namespace: default, port: 80}]
  - backendRefs: [{name: v2, namespace: default, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: team}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: team}]
  to: [{group: "", kind: Service, name: v1}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: calls}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [grpc.gw.test]
  rules:
  - matches:
    - {method: {method: Put}}
    - {method: {service: shop.Orders}, headers: [{name: x-beta, value: "yes"}]}
    - {method: {type: RegularExpression, service: '^bank\.v[0-9]\..*$'}}
    backendRefs: [{name: v3, port: 90}]
  - matches: [{method: {service: shop.Orders}}]
    backendRefs: [{name: v1, port: 90}]
  - matches: [{method: {service: shop.Orders, method: Get}}]
    filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-cached, value: "yes"}]}}]
    backendRefs: [{name: v2, port: 90}]
  - matches: [{method: {service: shop.Gone}}]
    backendRefs: [{name: nobody, port: 90}]
