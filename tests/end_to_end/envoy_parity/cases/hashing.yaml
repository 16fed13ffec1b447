# The backends' ports differ from run to run, and with them the backend of a key. Both proxies must choose the same one.
requests:
- 4x GET ring.test/ x-user:alice => 200
- 4x GET ring.test/ x-user:bob => 200
- 4x GET ring.test/ x-user:carol x-user:bob => 200
- 4x GET ring.test/ "x-user:" => 200
- 4x gateway GET ring.test/ x-user:dave => 200
- 50x GET ring.test/without-key => 200 v1|v2|v3
- 4x GET ring-weights.test/ x-user:alice => 200
- 4x GET ring-weights.test/ x-user:bob => 200
- 4x GET maglev.test/ x-user:alice => 200
- 4x GET maglev.test/ x-user:bob => 200
- 4x GET maglev-weights.test/ x-user:alice => 200
- 4x GET maglev-weights.test/ x-user:bob => 200
- 4x GET by-path.test/a?b => 200
- 4x GET by-query.test/?users=1&user=alice => 200
- 4x GET by-query.test/?user=a%20b&user=bob => 200
- 4x GET by-query.test/?user => 200
- 4x GET by-cookie.test/ "cookie:ids=1; id=alice" => 200
- 4x GET by-cookie.test/ cookie:a=1 'cookie:id="bob"' => 200
- 50x GET by-cookie.test/ => 200 v1|v2|v3 <set-cookie
- 4x GET new-cookie.test/ cookie:id=alice => 200 <set-cookie
- {request: GET new-cookie.test/ => 200, difference: Each proxy invents a value for the cookie.}
- 4x GET by-source.test/ => 200
- 4x GET by-source.test/ x-forwarded-for:10.1.2.3 => 200
- 4x gateway GET by-source.test/ x-forwarded-for:10.1.2.3 => 200
- 4x gateway:7101 GET by-source.test/ => 200
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: hashing}
spec:
  hosts:
  - ring.test
  - maglev.test
  - by-path.test
  - by-query.test
  - by-cookie.test
  - new-cookie.test
  - by-source.test
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}}
  - {address: 127.0.0.1, ports: {http: {v3}}, labels: {version: v3}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: hashing-weights}
spec:
  hosts: [ring-weights.test, maglev-weights.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}, weight: 2, locality: b}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}, weight: 3}
  - {address: 127.0.0.1, ports: {http: {v3}}, labels: {version: v3}, weight: 6, locality: a}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: ring}
spec:
  host: ring.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpHeaderName: X-User}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: ring-weights}
spec:
  host: ring-weights.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpHeaderName: x-user, ringHash: {minimumRingSize: 16}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: maglev}
spec:
  host: maglev.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpHeaderName: x-user, maglev: {}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: maglev-weights}
spec:
  host: maglev-weights.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpHeaderName: x-user, maglev: {tableSize: 101}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: by-path}
spec:
  host: by-path.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpHeaderName: ":path"}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: by-query}
spec:
  host: by-query.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpQueryParameterName: user}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: by-cookie}
spec:
  host: by-cookie.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpCookie: {name: id}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: new-cookie}
spec:
  host: new-cookie.test
  trafficPolicy:
    loadBalancer: {consistentHash: {httpCookie: {name: id, ttl: 720h, path: /}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: by-source}
spec:
  host: by-source.test
  trafficPolicy:
    loadBalancer: {consistentHash: {useSourceIp: true}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: ring}
spec:
  hosts: [ring.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: ring.test}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: by-source}
spec:
  hosts: [by-source.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: by-source.test}}]}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: by-source-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers: [{port: {number: {port:7101}, name: tcp, protocol: TCP}, bind: 127.0.0.1, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: by-source-tcp}
spec:
  hosts: [by-source.test]
  gateways: [by-source-ours, by-source-envoy]
  tcp: [{route: [{destination: {host: by-source.test}}]}]
