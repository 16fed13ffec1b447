# `tcp` and `tls` entries at sidecars. Each request goes through a tunnel, and shows its destination.
requests:
- GET inner/no-entry connect:db.tcp.test:5000 => 200 v1
- GET inner/by-port connect:db.tcp.test:5001 => 200 v2
- GET inner/by-caller connect:db.tcp.test:5002 => 200 v3
- 30x GET inner/by-weight connect:db.tcp.test:5003 => 200 v2|v3
- GET inner/by-address connect:203.0.113.1:5001 => 200 v2
- GET inner/in-subnet connect:203.0.113.200:5000 => 200 v3
- GET inner/not-in-subnet connect:203.0.113.100:5000 => 200 v1
- GET db.tcp.test/not-on-a-port-for-http => 200 v1
- GET inner/ connect:login.sni.test:443 => 200 v2
- GET inner/ connect:a.eu.sni.test:443 => 200 v3
- GET inner/ connect:other.sni.test:443 => 200 v1
- GET inner/ connect:login.sni.test:8443 => 200 v1
- GET inner/ connect:undeclared.tcp.test:7000 => 200 v2
- GET inner/ connect:undeclared.tcp.test:7001 => 200 v3
- GET inner/ connect:a.undeclared.tcp.test:7000 => 200 v2
- GET inner/allow-any connect:127.0.0.1:{v3} => 200 v3
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: tcp-db}
spec:
  hosts: [db.tcp.test]
  addresses: [203.0.113.0/24]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
  - {number: 5000, name: tcp-5000, protocol: TCP, targetPort: {v1}}
  - {number: 5001, name: tcp-5001, protocol: TCP, targetPort: {v1}}
  - {number: 5002, name: tcp-5002, protocol: TCP, targetPort: {v1}}
  - {number: 5003, name: tcp-5003, protocol: TCP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: tcp-db}
spec:
  hosts: [db.tcp.test]
  tcp:
  - match: [{port: 80}, {port: 5001}, {sourceLabels: {app: other}}, {sourceNamespace: other}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - match: [{port: 5002, sourceLabels: {app: client}}, {destinationSubnets: [203.0.113.128/25]}]
    route: [{destination: {host: echo.test, subset: v3}}]
  - match: [{port: 5003}]
    route:
    - {destination: {host: echo.test, subset: v1}, weight: 0}
    - {destination: {host: echo.test, subset: v2}, weight: 50}
    - {destination: {host: echo.test, subset: v3}, weight: 50}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: tls-sni}
spec:
  hosts: ["*.sni.test"]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 443, name: tls-443, protocol: TLS, targetPort: {v1}}
  - {number: 8443, name: https-8443, protocol: HTTPS, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: tls-sni}
spec:
  hosts: ["*.sni.test"]
  tls:
  - match: [{port: 443, sniHosts: [login.sni.test]}, {sniHosts: ["*.sni.test"], sourceLabels: {app: other}}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - match: [{sniHosts: ["*.eu.sni.test"]}]
    route: [{destination: {host: echo.test, subset: v3}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: tcp-undeclared}
spec:
  hosts: [undeclared.tcp.test, "*.undeclared.tcp.test"]
  tcp:
  - match: [{port: 7000}]
    route: [{destination: {host: echo.test, subset: v2}}]
  - route: [{destination: {host: echo.test, subset: v3}}]
