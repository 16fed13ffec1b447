# The rules of all policies become one filter. At a gateway, a verified JWT may change the route.
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: staff}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  jwtRules:
  - issuer: https://staff.test
    jwksUri: https://staff.test/keys
    audiences: [shop]
    fromHeaders: [{name: x-token, prefix: 'Token '}]
    fromParams: [token]
    fromCookies: [session]
    forwardOriginalToken: true
    outputPayloadToHeader: x-payload
    outputClaimToHeaders: [{header: x-user, claim: sub}]
    spaceDelimitedClaims: [groups]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  jwtRules: [{issuer: 'https://id.test', jwksUri: 'https://id.test/keys'}]
