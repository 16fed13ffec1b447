#!/usr/bin/env bash
# The node agent, in a namespace that enforces the Pod Security Standard `restricted`. run.sh starts it on node 1, as `node-agent.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-node-test MODE=meshstore.io/dataplane-mode
source "$HERE/lib.sh"
WORK=$(mktemp -d)
NODE2=$(kubectl get nodes -l "kubernetes.io/hostname!=$NODE1,!node-role.kubernetes.io/control-plane" -o jsonpath='{.items[0].metadata.name}')
API_SERVER=$(kubectl config view --minify -o jsonpath='{.clusters[0].cluster.server}')
trap '(($? == 0)) || { diagnose; system logs -l $AGENTS --tail 80; } >&2; eval "$DEFERRED" 2>/dev/null; rm -rf "$WORK"' EXIT

# A pod with HTTP on port 8080, gRPC on 7070 and Redis on 6379, and its Service.
create_pod() { # NAME NODE [LABEL]
  k apply -f - <<YAML
{apiVersion: v1, kind: ServiceAccount, metadata: {name: $1}}
---
{apiVersion: v1, kind: Service, metadata: {name: $1}, spec: {type: NodePort, selector: {app: $1},
 ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 6379}, {name: grpc, port: 7070}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1, ${3:-}}}
spec:
  nodeName: $2
  serviceAccountName: $1
  terminationGracePeriodSeconds: 1
  # This is the user whose traffic bypasses a sidecar, so the injector refuses it.
  securityContext: {runAsNonRoot: true, runAsUser: ${RUN_AS:-1337}, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: app
    image: $TOOLS_IMAGE
    # Redis starts last, so that the startup probe delays the other probes until their ports are open.
    command:
    - sh
    - -c
    - |
      until curl -fs http://127.0.0.1:8080/ready && curl -s --http2-prior-knowledge http://127.0.0.1:7070/; do sleep 0.1; done >/dev/null &&
        redis-server --protected-mode no --save '' &
      exec /usr/local/bin/echo
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    startupProbe: {tcpSocket: {port: 6379}, periodSeconds: 1, failureThreshold: 60}
    readinessProbe: {httpGet: {port: 8080, path: /ready}, periodSeconds: 2, timeoutSeconds: 5}
    livenessProbe: {grpc: {port: 7070}, periodSeconds: 3, timeoutSeconds: 5, failureThreshold: 5}
YAML
}

leftovers() { echo "[$(find /sys/fs/cgroup /run/meshstore-node /var/lib/meshstore-node -path "$1")]"; } # PATTERN
proxy_log() { "$MESHSTORE" proxy logs -n "$NAMESPACE" "$1"; } # POD

# One TCP connection from the client to the Redis of web.
open_connection() { # NAME
  k exec client -c app -- sh -c "{ while echo PING; do sleep 0.3; done | nc web 6379; echo closed; } >/tmp/$1 2>&1 &"
  check_open "$1"
}
check_open() { # NAME
  # shellcheck disable=SC2016
  expect PONG k exec client -c app -- sh -c 'lines=$(wc -l <$0); sleep 1; tail -n +$((lines + 1)) $0' "/tmp/$1"
}
start_requests() { start_load client requests 'curl -fsS -m 10 http://web/'; }

# Relays a CSR as the agent of a node does, and prints the response.
request_certificate() { # POD TOKEN
  openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj / -keyout /dev/null -out "$WORK/csr" 2>/dev/null
  local size; size=$(stat -c %s "$WORK/csr")
  # The prefix of a gRPC message, and the tag and the length of its first field.
  printf '%b' "$(printf '\\x%02x' 0 0 0 $((size + 3 >> 8)) $((size + 3 & 255)) 10 $((size & 127 | 128)) $((size >> 7)))" | cat - "$WORK/csr" |
    curl -sSik --http2 --data-binary @- -H 'content-type: application/grpc' -H "authorization: Bearer $2" \
      -H "meshstore-pod: $NAMESPACE/$1/$(field "pod/$1" .metadata.uid)" "https://$SERVER/istio.v1.auth.IstioCertificateService/CreateCertificate" |
    tr -cd '[:print:]\n'
}
agent_token() { system create token meshstore-node-agent --bound-object-kind Pod --bound-object-name "$(agent "$1")" "${@:2}"; } # NODE FLAG...

step "install, and start pods outside the mesh"
kubectl label nodes "$NODE1" "$NODE2" agent=on
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict -f /dev/stdin <<YAML
server: {nodeSelector: {kubernetes.io/hostname: $NODE2}}
nodeAgent: {enabled: true, plaintextTimeout: 60s, nodeSelector: {agent: "on"}}
YAML
SERVER=$(system get service meshstore -o jsonpath='{.spec.clusterIP}'):15012
create_namespace "$NAMESPACE" pod-security.kubernetes.io/enforce=restricted
create_pod web "$NODE1"
create_pod client "$NODE2"
create_pod plain "$NODE2" "$MODE: none"
RUN_AS=1000 create_pod sidecar "$NODE1" "meshstore.io/inject: enabled"
wait_for Ready pods --all
k apply -f - <<YAML
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web}, spec: {parentRefs: [{group: "", kind: Service, name: web, port: 80}],
 rules: [{backendRefs: [{name: web, port: 80}], filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Route, value: web}]}}]}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}},
 rules: [{from: [{source: {namespaces: [$NAMESPACE]}}], to: [{operation: {methods: [GET]}}]}, {to: [{operation: {ports: ["6379"]}}]}]}}
YAML
expect Hostname=web call client http://web/

step "running pods join by a label, and lose no request and no connection"
open_connection earlier
start_requests
start_load sidecar requests 'curl -fsS -m 10 http://web/'
kubectl label namespace "$NAMESPACE" $MODE=node
expect '1 inbound' condition web
expect '1 outbound' condition client
check_open earlier
expect 'plaintext connections' "$MESHSTORE" mesh status

step "new calls have mTLS, the route and the policy"
check /sa/client call client http://web/
check X-Route:web call client http://web/
check status=403 call client -X DELETE http://web/
check /sa/sidecar call sidecar http://web/
check /sa/client call client http://sidecar/
check status=000 call plain http://web/

step "the proxy runs a Lua script under its seccomp filter, and survives the script's failure"
k apply -f - <<YAML
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  lua:
    inlineCode: |
      function envoy_on_request(handle)
        while handle:headers():get(":path") == "/loop" do end
        handle:headers():add("x-script", os.date("%Y", 1e9))
      end
YAML
expect status=500 call client http://web/loop
check X-Script:2001 call client http://web/
k delete trafficextension web

step "only the kubelet's probes pass in plaintext"
WEB=$(field pod/web .status.podIP)
NODE_IP=$(field pod/web .status.hostIP)
refused curl: curl -sS -m 5 "http://$WEB:8080/ready"
refused curl: curl -sS -m 5 -A kube-probe/1.34 "http://$WEB:8080/other"
# The second connection has the source port of the first, which the redirect therefore changes.
curl -s -m 5 --local-port 20000 "http://$WEB:6379/" || true
check ok curl -sS -m 5 --local-port 20000 -A kube-probe/1.34 "http://$WEB:8080/ready"
check status=000 call plain -A kube-probe/1.34 "http://$NODE_IP:$(field service/web '.spec.ports[0].nodePort')/ready"
check status=000 call plain --http2-prior-knowledge "http://$NODE_IP:$(field service/web '.spec.ports[2].nodePort')/"

step "the proxy has no privileges"
PROXY=$(<"$(cgroup web)/cgroup.procs")
check $'CapPrm:\t0000000000000000' cat "/proc/$PROXY/status"
check $((512 << 20)) grep -hs . "$(cgroup web)"/memory.{limit_in_bytes,max} # cgroup v1 and v2
check $'Seccomp:\t2' cat "/proc/$PROXY/status"
check 'certificate issued' proxy_log web
check 'certificate issued' proxy_log sidecar
check istio_requests_total call plain "http://$WEB:15021/stats/prometheus"

step "a pod that cannot join is reported, and a probe follows a redirect"
create_namespace "$NAMESPACE-other"
other() { kubectl -n "$NAMESPACE-other" "$@"; }
other run clash --image "$BUSYBOX_IMAGE" -- httpd -f -p 15006
# /bin redirects to /bin/, which has no index.
other run broken --image "$BUSYBOX_IMAGE" -l $MODE=node --override-type strategic \
  --overrides '{"spec": {"containers": [{"name": "broken", "readinessProbe": {"httpGet": {"port": 80, "path": "/bin"}, "periodSeconds": 1}}]}}' -- httpd -f
other wait --for condition=Ready pod/clash
other label pod clash $MODE=node
expect "have no proxy" "$MESHSTORE" mesh alerts
expect 'statuscode: 503' other get events
check false other get pod broken -o jsonpath='{.status.containerStatuses[0].ready}'
other delete pods --all --grace-period 1

step "an agent gets no certificate for a pod of another node, and cannot change that pod"
check 'BEGIN CERTIFICATE' request_certificate web "$(agent_token "$NODE1" --audience meshstore.io)"
check 'grpc-status: 7' request_certificate web "$(agent_token "$NODE2" --audience meshstore.io)"
check 'grpc-status: 7' request_certificate web "$(k create token sidecar --bound-object-kind Pod --bound-object-name sidecar --audience meshstore.io)"
check 'its own node' curl -sSk -X PATCH -H "authorization: Bearer $(agent_token "$NODE2")" -H 'content-type: application/merge-patch+json' \
  -d '{"status": {"message": "changed"}}' "$API_SERVER/api/v1/namespaces/$NAMESPACE/pods/web/status"

step "a pod and a virtual machine call each other"
create_vm
export MESHSTORE_HOST_DIR=$WORK/host
token=$("$MESHSTORE" host add vm -n "$NAMESPACE" --service-accounts vm --advertise "$SERVER" | grep -o 'meshstore-host-.*')
ip netns exec vm "$MESHSTORE" host join "$token"
run=(ip netns exec vm env -C "$WORK" "$MESHSTORE" run -n "$NAMESPACE" --service vm)
expect /sa/vm "${run[@]}" -- curl -sS -m 5 http://web/
"${run[@]}" --port 8080 -- "$KUBE_TOOLS/conformance/echo" >&2 &
expect /sa/client call client http://vm:8080/
kill $!
unset MESHSTORE_HOST_DIR

step "STRICT closes the earlier connection at its deadline"
expect closed k exec client -c app -- cat /tmp/earlier
eventually lacks Plaintext condition web
lacks "lost its connection" "$MESHSTORE" mesh alerts || fail "the proxy of a deleted pod counts as lost"
eventually lacks MeshPodUnprotected "$MESHSTORE" mesh alerts

step "the agent is upgraded, and then killed: nothing is lost"
open_connection meshed
"$MESHSTORE" install --image "$MESHSTORE_NEXT_IMAGE"
system rollout status daemonset/meshstore-node-agent --timeout "${TIMEOUT}s"
for pod in web client; do expect 'replaced by a new process' proxy_log $pod; done
lacks 'not implemented' proxy_log web >/dev/null || fail "the seccomp filter has denied a system call"
check_open meshed
PROXIES=$(<"$(cgroup web)/cgroup.procs")
pkill -KILL -f 'meshstore proxy node-agent'
expect '1 true' system get pod "$(agent "$NODE1")" -o jsonpath="{.status.containerStatuses[0]['restartCount','ready']}"
create_pod born "$NODE1"
wait_for Ready pod/born
check_open meshed
[ "$(<"$(cgroup web)/cgroup.procs")" = "$PROXIES" ] || fail "the new agent has not adopted the proxy"
stop_load client requests
stop_load sidecar requests
lacks Proxy k get events --field-selector type=Warning || fail "a hot restart counts as a crash"
lacks Readiness k get events --field-selector reason=Unhealthy || fail "a readiness probe has failed"
lacks Liveness k get events --field-selector reason=Unhealthy || fail "a liveness probe has failed"

step "a crashed proxy is restarted, and its pod is closed meanwhile"
expect /sa/client call client http://born/
pkill -STOP -f 'meshstore proxy node-agent'
xargs kill -KILL <"$(cgroup born)/cgroup.procs"
check status=000 call plain "http://$(field pod/born .status.podIP):8080/"
check status=000 call born "http://$(field pod/plain .status.podIP):8080/"
pkill -CONT -f 'meshstore proxy node-agent'
expect /sa/client call client http://born/

step "after a reboot with a late agent, no plaintext reaches a pod that was created in the mesh"
stop_agent
expect 'the node agent is down' "$MESHSTORE" mesh status
k exec plain -c app -- sh -c 'touch /tmp/scan.on
  while [ -e /tmp/scan.on ]; do curl -sZ --parallel-immediate -m 0.5 "http://'"${WEB%.*}"'.[2-30]:8080/" | grep Hostname; done >/tmp/scan 2>&1 &'
reboot_node
# The pod that has joined while it ran is open now, as its condition has warned. That shows that the scan works.
expect Hostname=web k exec plain -c app -- cat /tmp/scan
for pod in born sidecar; do expect startedAt field pod/$pod '.status.initContainerStatuses[0].state.running'; done
start_agent
for pod in born sidecar web; do expect /sa/client call client http://$pod/; done
check status=000 call plain http://web/
! k exec plain -c app -- sh -c 'rm /tmp/scan.on; cat /tmp/scan' | grep -E 'born|sidecar' || fail "plaintext has reached these pods"

step "pods leave by a label, and lose no request and no connection"
open_connection leaving
start_requests
k label pod web client $MODE=none
expect Leaving condition web
# This plaintext connection begins in the transition, and is never idle. Only a drain ends it without a failed request.
k exec plain -c app -- sh -c '(while printf "GET / HTTP/1.1\r\nHost: web\r\n\r\n"; do sleep 0.3; done | nc web 80 >/tmp/busy) >/dev/null 2>&1 &'
expect Draining condition web
expect 'onnection: close' k exec plain -c app -- cat /tmp/busy
check Hostname=web call plain http://web/
check_open leaving
k exec client -c app -- killall nc
expect '[]' leftovers "*meshstore*/$(field pod/web .metadata.uid)"
k label pod web client $MODE-
expect Joined condition web
check /sa/client call client http://web/

step "nothing is left of a deleted pod"
uid=$(field pod/born .metadata.uid)
k delete pod born
expect '[]' leftovers "*meshstore*/$uid"

step "uninstalling loses no request, and leaves nothing on the node"
"$MESHSTORE" uninstall --purge
stop_load client requests
check '[]' leftovers '*/meshstore-node/*'
check '[]' leftovers '*/meshstore'
check Hostname=web call plain http://web/
lacks meshstore.io/InMesh k get pod web -o yaml >/dev/null || fail "the pod still has its condition"
kubectl delete namespace "$NAMESPACE"
step "passed"
