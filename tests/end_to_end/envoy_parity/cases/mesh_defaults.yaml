alone: true
requests:
- GET defaults.test/ x-do:500@v1 => 500 upstreams:v1,v1,v1
- GET defaults.test/own x-do:500@v1 => 500 upstreams:v1
- GET defaults.test/ => 200 server:shop <x-envoy-upstream-service-time >x-request-id >x-forwarded-port
- gateway GET defaults.test/ x-forwarded-port:1 => 200 >x-forwarded-port:PORT >x-envoy-attempt-count:1
- gateway GET defaults.test/own => 200 >x-forwarded-host:defaults.test >x-envoy-original-path >x-envoy-expected-rq-timeout-ms
- gateway GET unknown.test/ => 404 server:shop
- gateway GET defaults.test/ x-forwarded-client-cert:forged => 200 >x-forwarded-client-cert
- gateway:443 GET https://defaults.test/ cert:alice x-forwarded-client-cert:earlier => 200
- gateway:443 GET https://defaults.test/ cert:alice tls:1.2 cipher:AES_256 => 200
- gateway:443 GET https://defaults.test/ cert:alice tls:1.2 cipher:AES_128 => closed
- gateway:443 GET https://defaults.test/ cert:alice curve:X25519 => closed
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    defaultHttpRetryPolicy: {attempts: 2, retryOn: 5xx}
    tlsDefaults: {cipherSuites: [ECDHE-ECDSA-AES256-GCM-SHA384], ecdhCurves: [P-256]}
    defaultConfig:
      gatewayTopology: {forwardClientCertDetails: APPEND_FORWARD}
      proxyHeaders:
        server: {value: shop}
        requestId: {disabled: true}
        attemptCount: {disabled: false}
        envoyDebugHeaders: {disabled: true}
        setCurrentClientCertDetails: {chain: true}
        xForwardedHost: {enabled: true}
        xForwardedPort: {enabled: true}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: defaults-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers:
  - port: {number: {port:443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [defaults.test]
    tls: {mode: MUTUAL, credentialName: shop}
---
apiVersion: v1
kind: Secret
metadata: {name: shop}
stringData: {tls.crt: {text:shop.crt}, tls.key: {text:shop.key}, ca.crt: {text:ca.crt}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: defaults}
spec:
  hosts: [defaults.test]
  gateways: [mesh, edge-ours, edge-envoy, defaults-ours, defaults-envoy]
  http:
  - match: [{uri: {prefix: /own}}]
    retries: {attempts: 0}
    timeout: 20s
    rewrite: {uri: /, authority: inner.test}
    route: [{destination: {host: echo.test, subset: v1}}]
  - route: [{destination: {host: echo.test, subset: v1}}]
