# A required rule gets a filter of its own, which leaves the JWT for the filter with all rules.
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  jwtRules:
  - issuer: https://id.test
    jwksUri: https://id.test/keys
    presence: REQUIRED
    outputClaimToHeaders: [{header: x-user, claim: sub}]
  - {issuer: 'https://devices.test', jwksUri: 'https://devices.test/keys', fromHeaders: [{name: x-device}], presence: OPTIONAL}
