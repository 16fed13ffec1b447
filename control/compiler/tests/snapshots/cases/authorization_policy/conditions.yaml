# Each kind of condition on a caller and on a request.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: all}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  action: DENY
  rules:
  - from:
    - source: {principals: [cluster.local/ns/default/sa/client, '*/sa/job'], notNamespaces: ['test-*']}
    - source: {serviceAccounts: [client], trustDomains: ['*.example'], requestPrincipals: ['https://id.test/*']}
    - source: {ipBlocks: [10.0.0.0/8], notRemoteIpBlocks: ['2001:db8::1']}
  - to:
    - operation: {hosts: ['*.shop.test'], ports: ['80'], paths: ['/users/{*}/keys', '*.php']}
  - when:
    - {key: 'request.headers[x-debug]', values: ['*']}
    - {key: 'request.auth.claims[realm][roles]', notValues: [admin]}
    - {key: connection.sni, values: [shop.test]}
    - {key: destination.ip, values: [10.0.1.2]}
