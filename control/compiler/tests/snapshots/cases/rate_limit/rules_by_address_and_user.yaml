# Rules match the address of the client, and the user of a JWT.
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  requests: 10
  per: second
  rules:
  - from:
    - source: {ipBlocks: [10.0.0.0/8], notIpBlocks: [10.0.0.1]}
    - source: {remoteIpBlocks: [192.168.0.0/16], notRemoteIpBlocks: [192.168.0.1]}
    - source: {requestPrincipals: ['*'], notRequestPrincipals: [login.test/admin]}
