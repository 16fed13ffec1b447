# A host whose server demands TLS 1.3 gets status 421 on the connections of a wildcard server.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: versions}
spec:
  selector: {istio: edge}
  servers:
  - port: {number: 9443, name: any, protocol: HTTPS}
    hosts: ['*']
    tls: {mode: SIMPLE, serverCertificate: /tls/any.crt, privateKey: /tls/any.key}
  - port: {number: 9443, name: modern, protocol: HTTPS}
    hosts: [modern.test]
    tls: {mode: SIMPLE, serverCertificate: /tls/any.crt, privateKey: /tls/any.key, minProtocolVersion: TLSV1_3}
