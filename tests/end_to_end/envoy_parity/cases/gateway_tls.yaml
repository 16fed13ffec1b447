requests:
- gateway:7443 GET https://simple.tls.test/ => 200 cert:shop tls:1.3 >x-forwarded-proto:https >x-sni:simple.tls.test
- gateway:7443 GET https://simple.tls.test/ tls:1.2 http:2 => 200 tls:1.2
- gateway:7443 GET https://simple.tls.test/ cert:alice x-forwarded-client-cert:forged => 200 >x-forwarded-client-cert
- gateway:7443 GET https://a.wild.tls.test/ => 200 cert:other
- gateway:7443 GET https://unknown.tls.test/ => closed
- gateway:7443 GET https://missing.tls.test/ => closed
- gateway:7443 GET simple.tls.test/ => closed
- gateway:7443 GET https://mutual.tls.test/ cert:alice => 200 >x-subject:O=Partner,CN=alice
- gateway:7443 GET https://mutual.tls.test/ cert:alice tls:1.2 x-forwarded-client-cert:forged => 200
- gateway:7443 GET https://mutual.tls.test/ => closed
- gateway:7443 GET https://mutual.tls.test/ cert:untrusted => closed
- gateway:7443 GET https://mutual.tls.test/ cert:revoked => closed
- gateway:7443 GET https://mutual.tls.test/ sni:simple.tls.test => 421
- gateway:7443 GET https://optional.tls.test/ => 200 >x-subject
- gateway:7443 GET https://optional.tls.test/ cert:bob => 200 cert:other >x-subject:O=Partner,CN=bob
- gateway:7443 GET https://optional.tls.test/ cert:untrusted => closed
- gateway:7443 GET https://unchecked.tls.test/ cert:untrusted => 200
- gateway:7443 GET https://names.tls.test/ cert:alice => 200
- gateway:7443 GET https://names.tls.test/ cert:bob => 200
- gateway:7443 GET https://names.tls.test/ cert:other => closed
- gateway:7443 GET https://names.tls.test/ => closed
- gateway:7443 GET https://hashes.tls.test/ cert:alice => 200
- gateway:7443 GET https://hashes.tls.test/ cert:bob => 200
- gateway:7443 GET https://hashes.tls.test/ cert:other => closed
- gateway:7443 GET https://hashes.tls.test/ cert:untrusted => closed
- gateway:7443 GET https://files.tls.test/ cert:alice => 200 cert:other
- gateway:7443 GET https://files.tls.test/ cert:revoked => closed
- gateway:7443 GET https://new.tls.test/ => 200 tls:1.3
- gateway:7443 GET https://new.tls.test/ tls:1.2 => closed
- gateway:7443 GET https://old.tls.test/ => 200 tls:1.2
- gateway:7443 GET https://old.tls.test/ tls:1.3 => closed
- gateway:7443 GET https://old.tls.test/ cipher:AES_128 => closed
- gateway:7443 GET https://narrow.tls.test/ http:2 => 200
- gateway:7443 GET https://narrow.tls.test/ http:2 curve:X25519 => closed
- request: gateway:7443 GET https://narrow.tls.test/ => closed
  difference: If the client offers none of the server's ALPN protocols, Envoy continues without one.
- gateway:7443 GET https://both.tls.test/ sni:rsa.test => 200 cert:rsa
- gateway:7443 GET https://both.tls.test/ => 200 cert:shop
- request: gateway:7443 GET https://both.tls.test/ tls:1.2 cipher:ECDHE_RSA => 200 cert:rsa
  difference: If no certificate has the name, Envoy tries only the first.
- gateway:7443 GET https://mesh.tls.test/ cert:alice => closed
- gateway:7443 GET https://passthrough.tls.test/ => 200 secure cert:secure >x-forwarded-proto
- gateway:7443 GET https://terminated.tls.test/ => 200 v2 cert:shop >x-forwarded-proto
- gateway:7081 GET simple.tls.test/a?b => 301 location:https://simple.tls.test/a?b
- gateway:7081 GET plain.tls.test/ http:2 => 200 v1
- gateway:7081 GET foreign.tls.test/ => 404
- gateway:7017 GET any.test/ => 200 v3
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: tls-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers:
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [simple.tls.test]
    tls: {mode: SIMPLE, credentialName: tls-shop}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: ["*.wild.tls.test"]
    tls: {mode: SIMPLE, tlsCertificates: [{serverCertificate: {file:other.crt}, privateKey: {file:other.key}}]}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [missing.tls.test]
    tls: {mode: SIMPLE, credentialName: tls-missing}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [mutual.tls.test]
    tls: {mode: MUTUAL, credentialName: tls-shop}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [optional.tls.test]
    tls: {mode: OPTIONAL_MUTUAL, credentialName: tls-other, caCertCredentialName: tls-shop}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [unchecked.tls.test]
    tls: {mode: OPTIONAL_MUTUAL, credentialName: tls-shop, insecureSkipVerify: true}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [names.tls.test]
    tls: {mode: OPTIONAL_MUTUAL, credentialName: tls-shop, subjectAltNames: [alice.test, "spiffe://partner.test/bob"]}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [hashes.tls.test]
    tls:
      mode: MUTUAL
      credentialName: tls-shop
      verifyCertificateHash: [{text:alice.hash}, {text:untrusted.hash}]
      verifyCertificateSpki: [{text:bob.spki}]
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [files.tls.test]
    tls:
      mode: MUTUAL
      serverCertificate: {file:other.crt}
      privateKey: {file:other.key}
      caCertificates: {file:ca.crt}
      caCrl: {file:ca.crl}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [new.tls.test]
    tls: {mode: SIMPLE, credentialName: tls-shop, minProtocolVersion: TLSV1_3}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [narrow.tls.test]
    tls: {mode: SIMPLE, credentialName: tls-shop, alpnProtocols: [h2], ecdhCurves: [P-256]}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [old.tls.test]
    tls:
      mode: SIMPLE
      credentialName: tls-shop
      maxProtocolVersion: TLSV1_2
      cipherSuites: [ECDHE-ECDSA-AES256-GCM-SHA384, AES128-SHA]
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [both.tls.test, rsa.test]
    tls: {mode: SIMPLE, credentialNames: [tls-shop, tls-rsa]}
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [mesh.tls.test]
    tls: {mode: ISTIO_MUTUAL}
  - port: {number: {port:7443}, protocol: TLS}
    bind: 127.0.0.1
    hosts: [passthrough.tls.test]
    tls: {mode: PASSTHROUGH}
  - port: {number: {port:7443}, protocol: TLS}
    bind: 127.0.0.1
    hosts: [terminated.tls.test]
    tls: {mode: SIMPLE, credentialName: tls-shop}
  - port: {number: {port:7081}, protocol: HTTP}
    bind: 127.0.0.1
    hosts: [simple.tls.test]
    tls: {httpsRedirect: true}
  - port: {number: {port:7081}, protocol: HTTP2}
    bind: 127.0.0.1
    hosts: [./plain.tls.test, other/foreign.tls.test]
    tls: {httpsRedirect: false}
  - port: {number: 27017, targetPort: {port:7017}, protocol: MONGO}
    bind: 127.0.0.1
    hosts: ["*"]
---
apiVersion: v1
kind: Secret
metadata: {name: tls-shop}
stringData: {tls.crt: {text:shop.crt}, tls.key: {text:shop.key}, ca.crt: {text:ca.crt}, ca.crl: {text:ca.crl}}
---
apiVersion: v1
kind: Secret
metadata: {name: tls-other}
stringData: {tls.crt: {text:other.crt}, tls.key: {text:other.key}}
---
apiVersion: v1
kind: Secret
metadata: {name: tls-rsa}
stringData: {tls.crt: {text:rsa.crt}, tls.key: {text:rsa.key}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: tls-passthrough}
spec:
  hosts: [passthrough.tls.test]
  resolution: STATIC
  ports: [{number: 443, name: tls, protocol: TLS}]
  endpoints: [{address: 127.0.0.1, ports: {tls: {secure}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: tls}
spec:
  hosts: ["*.tls.test"]
  gateways: [tls-ours, tls-envoy]
  http:
  - route: [{destination: {host: echo.test, subset: v1}}]
    headers:
      request:
        set:
          x-sni: "%REQUESTED_SERVER_NAME%"
          x-subject: "%DOWNSTREAM_PEER_SUBJECT%"
          x-issued: "%DOWNSTREAM_PEER_ISSUER%/%DOWNSTREAM_PEER_SERIAL%/%DOWNSTREAM_PEER_FINGERPRINT_256%"
          x-names: "%DOWNSTREAM_PEER_URI_SAN%/%DOWNSTREAM_PEER_DNS_SAN%"
  tls:
  - match: [{sniHosts: [passthrough.tls.test]}]
    route: [{destination: {host: passthrough.tls.test}}]
  tcp:
  - match: [{port: 27017}]
    route: [{destination: {host: echo.test, subset: v3}}]
  - route: [{destination: {host: echo.test, subset: v2}}]
