# The servers of a TLS port have their own certificates, client CAs and versions, and share the port's policies.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: secure}
spec:
  selector: {istio: edge}
  servers:
  - port: {name: shop, number: 8443, protocol: HTTPS}
    hosts: [shop.test, '*.shop.test']
    tls: {mode: SIMPLE, credentialName: shop-tls, minProtocolVersion: TLSV1_3, alpnProtocols: [http/1.1], ecdhCurves: [X25519]}
  - port: {name: admin, number: 8443, protocol: HTTPS}
    hosts: [admin.shop.test]
    tls: {mode: MUTUAL, credentialName: shop-tls, subjectAltNames: [ann@shop.test]}
  - port: {name: mesh, number: 8443, protocol: HTTPS}
    hosts: [mesh.test]
    tls: {mode: ISTIO_MUTUAL}
  - port: {name: db, number: 8443, protocol: TLS}
    hosts: [db.test]
    tls: {mode: PASSTHROUGH}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: db}
spec:
  hosts: [db.test]
  gateways: [secure]
  tls: [{match: [{sniHosts: [db.test]}], route: [{destination: {host: db}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: office}
spec:
  selector: {matchLabels: {istio: edge}}
  action: DENY
  rules: [{from: [{source: {notIpBlocks: [192.0.2.0/24]}}], to: [{operation: {ports: ['8443']}}]}]
