# No Service and no `ports` name 8081 or 9000.
apiVersion: v1
kind: Pod
metadata: {name: guarded}
spec:
  shareProcessNamespace: true # so that the application can kill the sidecar
  containers:
  - name: app
    image: TOOLS_IMAGE
    command:
    - sh
    - -ec
    - |
      mkdir /tmp/a /tmp/b; echo unlisted >/tmp/a/index.html; echo private >/tmp/b/index.html
      httpd -p 127.0.0.1:9000 -h /tmp/b; httpd -p 8081 -h /tmp/a; exec /usr/local/bin/echo
    ports: [{name: http, containerPort: 8080}]
