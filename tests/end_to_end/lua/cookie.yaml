# The path /stream needs a JWT, which a script takes from a cookie.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: cookie}
spec:
  phase: AUTHN
  lua:
    inlineCode: |
      function envoy_on_request(handle)
        local token = (handle:headers():get("cookie") or ""):match("token=([^;]+)")
        if token then handle:headers():replace("authorization", "Bearer " .. token) end
      end
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  # The key is "secret".
  jwtRules: [{issuer: id, jwks: '{"keys":[{"kty":"oct","alg":"HS256","k":"c2VjcmV0"}]}'}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: users}
spec:
  rules:
  - from: [{source: {requestPrincipals: [id/alice]}}]
  - to: [{operation: {notPaths: [/stream]}}]
