#!/usr/bin/env bash
# Pods of both modes and a Gateway, in each address family of the cluster. run.sh starts it on node 1, as `dual-stack.sh BINARY` or `ipv6.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-families
source "$HERE/lib.sh"
trap '(($? == 0)) || diagnose >&2' EXIT

# A pod with a Service and a headless Service. It serves HTTP on port 8080 in both families, on 8081 only at its IPv4 wildcard,
# and on 8082 only at its last address, which is IPv6.
create_pod() { # NAME NODE LABEL
  local service="ipFamilyPolicy: PreferDualStack, selector: {app: $1}, ports: [{name: http, port: 8080}]"
  k apply -f - <<YAML
{apiVersion: v1, kind: Service, metadata: {name: $1}, spec: {type: NodePort, $service}}
---
{apiVersion: v1, kind: Service, metadata: {name: $1-headless}, spec: {clusterIP: None, $service}}
---
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1, $3}}
spec:
  nodeName: $2
  terminationGracePeriodSeconds: 1
  containers:
  - name: app
    image: $TOOLS_IMAGE
    env: [{name: IPS, valueFrom: {fieldRef: {fieldPath: status.podIPs}}}]
    command: [sh, -ec, 'cd /tmp; hostname >index.html; httpd -p 0.0.0.0:8081; httpd -p "[\${IPS#*,}]:8082"; exec /usr/local/bin/echo']
    readinessProbe: {httpGet: {port: 8080, path: /ready}, periodSeconds: 2, timeoutSeconds: 5}
YAML
}

# Prints addresses as the hosts of URLs.
hosts() { field "$@" | sed -E 's/[^ ]*:[^ ]*/[&]/g'; } # OBJECT PATH
pod_hosts() { hosts "pod/$1" '.status.podIPs[*].ip'; } # POD
service_hosts() { hosts "service/$1" '.spec.clusterIPs[*]'; } # SERVICE
# An IPv6 address in brackets is also a glob.
set -f

step "the servers and pods of both modes get ready"
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls permissive --set nodeAgent.enabled=true
create_namespace "$NAMESPACE"
create_pod sidecar node1 'meshstore.io/inject: enabled'
create_pod node node2 'meshstore.io/dataplane-mode: node'
create_pod plain node1 'meshstore.io/inject: disabled'
wait_for Ready pod --all
wait_for meshstore.io/InMesh pod/node

step "under PERMISSIVE, a caller outside the mesh reaches every address"
for pod in sidecar node; do
  for host in $(pod_hosts $pod) $(service_hosts $pod); do
    if [[ $host == *:* ]]; then caller='[::6]'; else caller=$(field pod/plain .status.podIP); fi
    expect "IP=$caller:" call plain "http://$host:8080/"
  done
done

step "ipBlocks match the caller's address of each family"
k apply -f - <<<"{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: deny}, spec: {action: DENY,
  rules: [{from: [{source: {ipBlocks: ['$(field pod/plain '.status.podIPs[*].ip' | sed "s/ /', '/")']}}]}]}}"
for host in $(pod_hosts sidecar) $(pod_hosts node); do expect status=403 call plain "http://$host:8080/"; done
expect status=200 call sidecar http://node:8080/
k delete authorizationpolicy deny

step "STRICT refuses plaintext at every address"
k apply -f - <<<'{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: strict}, spec: {mtls: {mode: STRICT}}}'
for host in $(pod_hosts sidecar) $(pod_hosts node); do expect status=000 call plain "http://$host:8080/"; done

for pair in sidecar:node node:sidecar; do
  from=${pair%:*} to=${pair#*:}
  step "$from reaches $to by every name and address, whichever family the application listens on"
  for host in "$to" "$to-headless" $(pod_hosts "$to") $(service_hosts "$to"); do expect "Hostname=$to" call "$from" "http://$host:8080/"; done
  for host in $(pod_hosts "$to"); do
    for port in 8081 8082; do expect status=200 call "$from" "http://$host:$port/"; done
  done
  for host in $(hosts node/node1 ".status.addresses[?(@.type=='InternalIP')].address"); do
    expect "Hostname=$to" call "$from" "http://$host:$(field "service/$to" '.spec.ports[0].nodePort')/"
  done
done

if [[ $(pod_hosts plain) == *' '* ]]; then
  step "a pod without a proxy is reached in the only family that it listens on"
  k apply -f - <<<'{apiVersion: v1, kind: Service, metadata: {name: one-family}, spec: {selector: {app: plain},
    ipFamilyPolicy: RequireDualStack, ipFamilies: [IPv6, IPv4], ports: [{name: http, port: 8081}, {name: tcp, port: 8082}]}}'
  for host in one-family:8081 one-family:8082 plain-headless:8081; do expect status=200 call sidecar http://$host/; done
fi

step "the host of a ServiceEntry gets a virtual IP, and its endpoint is resolved"
k apply -f - <<<"{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: external}, spec: {hosts: [external.test], exportTo: [.],
  ports: [{name: http, number: 8080, protocol: HTTP}], resolution: DNS, endpoints: [{address: plain.$NAMESPACE.svc.cluster.local}]}}"
for pod in sidecar node; do expect Hostname=plain call $pod http://external.test:8080/; done

step "a Gateway serves at every address of its status"
k apply -f - <<YAML
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {gatewayClassName: meshstore, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: node},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: node, port: 8080}]}]}}
YAML
gateway_hosts() { hosts gateway.gateway.networking.k8s.io/edge '.status.addresses[*].value'; }
expect fd00:97: gateway_hosts
for host in $(gateway_hosts); do expect Hostname=node call plain "http://$host/"; done

# The mesh stays installed for the conformance tests.
kubectl delete namespace "$NAMESPACE" --wait=false
