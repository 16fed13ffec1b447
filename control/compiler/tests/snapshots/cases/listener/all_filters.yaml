# One listener with every filter, in the order in which a request passes them.
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - name: opa
      envoyExtAuthzGrpc: {service: rpc.default.svc.cluster.local, port: 80}
    - name: sso
      envoyExtAuthzHttp: {service: api.default.svc.cluster.local, port: 80, includeRequestHeadersInCheck: [cookie]}
---
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: all}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  headers: {request: {remove: [a]}, response: {remove: [b]}}
  compression: {contentTypes: [text/html]}
  maxRequestBodyBytes: 1024
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: all}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  requests: 10
  per: second
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: by-address}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  requests: 10
  per: second
  by: [remote.ip]
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: connections}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  requests: 10
  per: second
  unit: Connections
---
apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {name: shop}
spec:
  hosts: [shop.test]
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: last}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  lua: {inlineCode: 'function envoy_on_request(handle) handle:logInfo("last") end'}
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: authz}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  phase: AUTHZ
  lua: {inlineCode: 'function envoy_on_request(handle) handle:logInfo("authz") end'}
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: authn}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  phase: AUTHN
  lua: {inlineCode: 'function envoy_on_request(handle) handle:logInfo("authn") end'}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  action: DENY
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: audit}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  action: AUDIT
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: custom}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  action: CUSTOM
  provider: {name: opa}
  rules: [{}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  jwtRules: [{issuer: 'https://id.test', jwksUri: 'https://id.test/keys'}]
