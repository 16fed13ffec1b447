# Rules match the identity of the client. A cost of 0 exempts it.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  requests: 10
  per: second
  rules:
  - cost: 0
    from: [{source: {serviceAccounts: [client], notServiceAccounts: [other/batch]}}]
  - from:
    - source: {principals: ['cluster.local/ns/other/*'], notPrincipals: ['*/sa/admin']}
    - source: {namespaces: [other], notNamespaces: [default]}
    - source: {trustDomains: [east.test], notTrustDomains: [west.test]}
