# The pod adds an address itself, as Multus would for a second interface.
apiVersion: v1
kind: Pod
metadata: {name: second, labels: {app: second}}
spec:
  nodeName: node1
  containers:
  - name: app
    image: TOOLS_IMAGE
    securityContext: {runAsUser: 0, capabilities: {add: [NET_ADMIN]}}
    command:
    - sh
    - -ec
    - |
      ip address add 192.0.2.7/32 dev eth0
      mkdir /tmp/a; echo secondary >/tmp/a/index.html
      httpd -p 127.0.0.1:9000 -h /tmp/a; httpd -p 192.0.2.7:8081 -h /tmp/a; exec /usr/local/bin/echo
