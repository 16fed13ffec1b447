requests:
- GET ca-secret.test/ x-do:connection@secure => 200 secure <client
- GET ca-wrong.test/ => 503 upstreams:none
- GET ca-missing.test/ => 503 upstreams:none
- gateway GET key-gateways.test/ x-do:connection@secure => 200 client:alice
- GET key-gateways.test/ => 503 upstreams:none
- GET key-selected.test/ x-do:connection@secure => 200 client:bob
- GET crl-file.test/ => 200 secure
- GET revoked-file.test/ => 503 upstreams:none
- GET revoked-secret.test/ => 503 upstreams:none
- GET revoked-unknown.test/ => 200 revoked
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: client-tls}
spec:
  hosts:
  - ca-secret.test
  - ca-wrong.test
  - ca-missing.test
  - key-gateways.test
  - key-selected.test
  - crl-file.test
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {secure}}, labels: {version: secure}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: client-tls-revoked}
spec:
  hosts: [revoked-file.test, revoked-secret.test, revoked-unknown.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {revoked}}, labels: {version: revoked}}
---
apiVersion: v1
kind: Secret
metadata: {name: servers}
stringData: {ca.crt: {text:ca.crt}, ca.crl: {text:ca.crl}}
---
apiVersion: v1
kind: Secret
metadata: {name: other-servers}
stringData: {ca.crt: {text:untrusted.crt}}
---
apiVersion: v1
kind: Secret
metadata: {name: as-alice}
stringData: {tls.crt: {text:alice.crt}, tls.key: {text:alice.key}, ca.crt: {text:ca.crt}}
---
apiVersion: v1
kind: Secret
metadata: {name: as-bob}
stringData: {cert: {text:bob.crt}, key: {text:bob.key}}
---
apiVersion: v1
kind: Secret
metadata: {name: as-bob-cacert}
stringData: {cacert: {text:ca.crt}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: ca-secret}
spec:
  host: ca-secret.test
  trafficPolicy:
    tls: {mode: SIMPLE, credentialName: servers, subjectAltNames: [secure.test]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: ca-wrong}
spec:
  host: ca-wrong.test
  trafficPolicy:
    tls: {mode: SIMPLE, credentialName: other-servers, subjectAltNames: [secure.test]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: ca-missing}
spec:
  host: ca-missing.test
  trafficPolicy:
    tls: {mode: SIMPLE, credentialName: no-servers, subjectAltNames: [secure.test]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: key-gateways}
spec:
  host: key-gateways.test
  trafficPolicy:
    tls: {mode: MUTUAL, credentialName: as-alice, subjectAltNames: [secure.test]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: key-gateways}
spec:
  hosts: [key-gateways.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: key-gateways.test}}]}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: key-selected}
spec:
  host: key-selected.test
  workloadSelector: {matchLabels: {app: client}}
  trafficPolicy:
    tls: {mode: MUTUAL, credentialName: as-bob, subjectAltNames: [secure.test]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: crl-file}
spec:
  host: crl-file.test
  trafficPolicy:
    tls: {mode: SIMPLE, caCertificates: {file:ca.crt}, caCrl: {file:ca.crl}, subjectAltNames: [secure.test]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: revoked-file}
spec:
  host: revoked-file.test
  trafficPolicy:
    tls: {mode: SIMPLE, caCertificates: {file:ca.crt}, caCrl: {file:ca.crl}, subjectAltNames: [revoked.test]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: revoked-secret}
spec:
  host: revoked-secret.test
  trafficPolicy:
    tls: {mode: SIMPLE, credentialName: servers, subjectAltNames: [revoked.test]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: revoked-unknown}
spec:
  host: revoked-unknown.test
  trafficPolicy:
    tls: {mode: SIMPLE, caCertificates: {file:ca.crt}, subjectAltNames: [revoked.test]}
