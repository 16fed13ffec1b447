# An application that serves TLS itself: on the port of a Service, and on another one. Like Argo CD's, the Service also declares HTTP there.
apiVersion: v1
kind: Pod
metadata: {name: https, labels: {app: https}}
spec:
  volumes: [{name: tls, secret: {secretName: own}}]
  containers:
  - name: app
    image: TOOLS_IMAGE
    volumeMounts: [{name: tls, mountPath: /tls}]
    command:
    - sh
    - -c
    - for port in 8443 8444; do openssl s_server -www -port $port -cert /tls/tls.crt -key /tls/tls.key & done; exec /usr/local/bin/echo
---
apiVersion: v1
kind: Service
metadata: {name: https}
spec: {selector: {app: https}, ports: [{name: http, port: 80, targetPort: 8443}, {name: https, port: 443, targetPort: 8443}]}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: https}
spec: {selector: {matchLabels: {app: https}}, mtls: {mode: PERMISSIVE}}
