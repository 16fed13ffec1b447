# shellcheck shell=bash
# What happens to the cluster under traffic. day-two.sh sources this file.

on() { system exec "$1" -- meshstore "${@:2}"; } # SERVER ARGUMENT...
upgrade() { helm upgrade meshstore "$CHART" --namespace "$SERVERS_NAMESPACE" --reuse-values --timeout 5m --set "$1"; } # VALUE
server_ip() { system get pod "$1" -o jsonpath='{.status.podIP}'; } # SERVER
restarts() { system get pod "$1" -o jsonpath='{.status.containerStatuses[0].restartCount}'; } # POD
has_restarted() { (($(restarts "$1") > $2)); } # POD EARLIER-RESTARTS

leader() {
  local server
  for server in "${SERVERS[@]}"; do
    if [[ $(curl -sS -m 5 "http://$(server_ip "$server"):2381/metrics") == *$'\netcd_server_is_leader 1'* ]]; then echo "$server"; return; fi
  done
  fail "no server is the leader"
}

# The server that has taken over the sync last.
syncer() {
  local server
  for server in "${SERVERS[@]}"; do
    system logs "$server" --timestamps | awk -v server="$server" '/this member syncs Kubernetes/ { print $1, server }'
  done | sort | awk '{ last = $2 } END { print last; exit (last == "") }'
}

on_node() { k exec "$(k get pods -l app=shell --field-selector "spec.nodeName=$1" -o name)" -- "${@:2}"; } # NODE COMMAND...

# Kills the process of one of the mesh's own pods, and waits until the kubelet has restarted it.
crash() { # POD COMMAND-LINE-REGEX
  local node pids before
  node=$(system get pod "$1" -o jsonpath='{.spec.nodeName}')
  before=$(restarts "$1")
  # The list also has this awk, whose arguments match.
  mapfile -t pids < <(on_node "$node" ps -o pid,args | awk -v wanted="$2" '$0 ~ wanted && $2 != "awk" { print $1 }')
  ((${#pids[@]})) || fail "$node has no process '$2'"
  on_node "$node" kill -KILL "${pids[@]}"
  eventually has_restarted "$1" "$before"
}

# Prints an HTTPRoute from the host NAME.test to web.
route() { # NAME [HEADER-VALUE]
  echo "---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: $1},
 spec: {parentRefs: [{name: edge, namespace: $BASE}], hostnames: [$1.test], rules: [{backendRefs: [{name: web, port: 8080}],
   filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Mark, value: '${2:-none}'}]}}]}]}}"
}

expect_new_route() {
  local name=new-$SECONDS
  route "$name" >"$WORK/route.yaml"
  eventually within sidecar k apply -f "$WORK/route.yaml"
  expect Hostname=web call client -H "Host: $name.test" "http://$GATEWAY/"
}

# Starts an echo server. The API server may need some attempts to reach a webhook.
create_pod() { # NAME
  echo "{apiVersion: v1, kind: Pod, metadata: {name: $1, labels: {app: new}},
    spec: {containers: [{name: app, image: '$TOOLS_IMAGE', resources: {requests: {cpu: 10m}}}]}}" >"$WORK/pod.yaml"
  eventually k apply -f "$WORK/pod.yaml"
}

expect_new_pods() {
  local mode name=new-$SECONDS
  for mode in "${MODES[@]}"; do
    defer within "$mode" k delete pod "$name" --wait=false
    within "$mode" create_pod "$name"
  done
  for mode in "${MODES[@]}"; do within "$mode" expect "/ns/$BASE-$mode/sa/default" call "$name" http://web:8080/; done
}

quiet() { sleep 5; }

# The rotation that follows has to end, although the lost volume had credentials of the old CA.
lost_volume() {
  local server; server=$(leader)
  lose_volume "${server#meshstore-}"
  await_rollouts
  expect_new_route
}

# It restarts the servers, the agents and the gateways. The proxies of node mode are hot-restarted.
image_upgrade() {
  local pod
  upgrade "image=$MESHSTORE_NEXT_IMAGE"
  expect "$MESHSTORE_NEXT_IMAGE" field deployment/edge-meshstore '.spec.template.spec.containers[0].image'
  await_rollouts
  for pod in client redis; do expect 'replaced by a new process' "$MESHSTORE" proxy logs -n "$BASE-node" $pod; done
}

# 150 routes come and go, while the routes and the policies of the traffic change.
route_churn() {
  local round mode n
  for round in {1..15}; do
    for n in {0..9}; do route "churn-$round-$n"; done >"$WORK/churn-$round.yaml"
    within sidecar k apply -f "$WORK/churn-$round.yaml" >/dev/null
    ((round <= 3)) || within sidecar k delete -f "$WORK/churn-$((round - 3)).yaml" --wait=false >/dev/null
    for mode in "${MODES[@]}"; do
      within "$mode" k apply -f - >/dev/null <<YAML
$(route "$mode" "round-$round")
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: churn},
 spec: {hosts: [web], http: [{timeout: $((20 + round))s, route: [{destination: {host: web}}]}]}}
---
{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: churn},
 spec: {host: web, trafficPolicy: {connectionPool: {tcp: {maxConnections: $((1000 + round))}}}}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: churn},
 spec: {action: DENY, rules: [{from: [{source: {namespaces: [other-$round]}}]}]}}
YAML
    done
  done
  expect Hostname=web call client -H 'Host: churn-15-9.test' "http://$GATEWAY/"
  for round in 13 14 15; do within sidecar k delete -f "$WORK/churn-$round.yaml" --wait=false >/dev/null; done
  for mode in "${MODES[@]}"; do
    expect X-Mark:round-15 call client -H "Host: $mode.test" "http://$GATEWAY/"
    within "$mode" k delete virtualservice/churn destinationrule/churn authorizationpolicy/churn
  done
}

agent_restarts() {
  local node
  system rollout restart daemonset/meshstore-node-agent
  await_rollouts
  for node in "$NODE1" "$NODE2"; do crash "$(agent "$node")" 'meshstore proxy node-agent'; done
}

killed_leader() {
  # Kubernetes removes the endpoint of a killed server only afterwards.
  tolerate '^admission lost'
  local server; server=$(leader)
  crash "$server" "meshstore server --name=$server"
  await_rollouts
  expect_new_route
}

# The long TCP connections have to survive it, also those that the old processes of a hot restart hold.
ca_rotation() {
  local old server
  cas() { on meshstore-0 identity rotate --status; }
  has_one_new_ca() {
    cas | awk -v old="$old" '{ print } $2 ~ /^(prepared|active|old)$/ { count++; last = $1 } END { exit !(count == 1 && last != old) }'
  }
  old=$(cas | awk '$2 == "active" { print $1 }')
  [ "$old" ] || fail "no CA is active: $(cas)"
  on meshstore-1 identity rotate --follow 1
  # The certificate of a deleted pod holds up the rotation until it expires.
  TIMEOUT=$((CERTIFICATE_SECONDS + 60)) eventually has_one_new_ca
  for server in "${SERVERS[@]}"; do
    eventually on "$server" identity renew
    expect redis on "$server" mesh status
  done
  expect_new_pods
}

# It must fail no admission either.
server_restarts() { system rollout restart statefulset/meshstore; }

backend_restarts() {
  local mode
  for mode in "${MODES[@]}"; do within "$mode" k rollout restart deployment/web; done
}

scale_down() {
  local round replicas
  defer within node k scale deployment/web --replicas 2
  for ((round = 0; round < ${SCALE_ROUNDS:-1}; round++)); do
    for replicas in 3 1; do
      within node k scale deployment/web --replicas $replicas
      within node await_pods deployment/web app=web
      # The callers get connections to the new pods, or would call a stale endpoint.
      sleep 3
    done
  done
}

gateway_restarts() {
  local replicas
  k rollout restart deployment/edge-meshstore
  for replicas in 2 3 2; do
    k scale deployment/edge-meshstore --replicas $replicas
    await_pods deployment/edge-meshstore "$GATEWAY_PODS"
  done
}

# The server that syncs reaches the other servers and the proxies, but not the API server.
isolated_syncer() {
  tolerate '^admission lost'
  local isolated address start
  is_replaced() { local current; current=$(syncer) && echo "$current syncs" && [ "$current" != "$isolated" ]; }
  isolated=$(syncer) || fail "no server has logged that it syncs"
  address=$(server_ip "$isolated")
  echo "$isolated syncs, at $address"
  defer nft delete table ip isolation
  nft -f - <<NFT
table ip isolation {
  chain input { type filter hook input priority 0; ip saddr $address tcp dport 6443 drop; }
  chain output { type filter hook output priority 0; ip daddr $address tcp sport 6443 drop; }
}
NFT
  start=$SECONDS
  TIMEOUT=30 eventually is_replaced
  echo "$(syncer) has taken over after $((SECONDS - start)) s"
  expect_new_route
  expect_new_pods
  expect MeshKubernetesWatchesStale "$MESHSTORE" mesh alerts
  expect 'cannot reach the Kubernetes API server' "$MESHSTORE" doctor
  nft delete table ip isolation
  eventually lacks MeshKubernetesWatchesStale "$MESHSTORE" mesh alerts
}

api_server_restart() {
  tolerate '^admission lost'
  defer restart_daemon apiserver
  kill_daemon apiserver
  sleep 30
  restart_daemon apiserver
  expect_new_route
  expect_new_pods
}

mtls_value() {
  local mode probe
  mesh_wide() { kubectl -n istio-system apply -f - <<<"{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: own}, spec: {mtls: {mode: $1}}}"; }
  delete_mesh_wide() { kubectl -n istio-system delete peerauthentication own --ignore-not-found; }
  # The steady plaintext caller has to stay out, so its backends get a mode of their own.
  for mode in "${MODES[@]}"; do
    defer within "$mode" k delete peerauthentication web
    within "$mode" k apply -f - <<<'{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: web},
      spec: {selector: {matchLabels: {app: web}}, mtls: {mode: STRICT}}}'
    within "$mode" wait_for Accepted peerauthentication/web
  done
  kubectl get namespace istio-system >/dev/null 2>&1 || kubectl create namespace istio-system
  defer within sidecar k delete pod probe --wait=false
  within sidecar create_pod probe
  within sidecar wait_for Ready pod/probe
  probe=http://$(within sidecar field pod/probe .status.podIP):8080/
  check status=000 call client "$probe"

  # After a failure, the backends must keep their own mode until the mesh is strict again.
  defer expect status=000 call client "$probe"
  defer upgrade mtls=strict
  defer delete_mesh_wide
  upgrade mtls=permissive
  expect Hostname=probe call client "$probe"
  mesh_wide STRICT
  expect status=000 call client "$probe"
  delete_mesh_wide
  expect Hostname=probe call client "$probe"

  upgrade mtls=strict
  expect status=000 call client "$probe"
  mesh_wide PERMISSIVE
  expect Hostname=probe call client "$probe"
  delete_mesh_wide
  expect status=000 call client "$probe"
}

refused_values() {
  refused 'storageSize and storageClass cannot change' upgrade storageSize=20Gi
  refused 'without eastWestGateway.enabled' upgrade clusterName=east
}

# One of two nodes always has two of three servers.
quorum_warning() { expect 'has a quorum' "$MESHSTORE" doctor; }

# Kubernetes needs about 50 s to notice the loss. Until then, calls to that node fail without a mesh, too.
lost_node() {
  tolerate ' lost$'
  node_state() { kubectl get node "$NODE2" -o jsonpath='{.status.conditions[?(@.type=="Ready")].status}'; }
  system get pods -o wide
  defer ip link set "$NODE2" master lan
  ip link set "$NODE2" nomaster
  expect Unknown node_state
  [ "${LONG:-}" != 1 ] || sleep 50
  ip link set "$NODE2" master lan
  expect True node_state
  await_rollouts
  expect_new_route
  # A call may still time out on a connection from before the loss, and must not count for the next step.
  sleep 10
}

drain() {
  defer kubectl uncordon "$NODE2"
  kubectl drain "$NODE2" --ignore-daemonsets --delete-emptydir-data --force --timeout 5m
}

# Without their proxies, the pods of node mode accept any caller, and cannot call a STRICT sidecar. Their TCP connections are closed.
RELEASED='^((denied|plaintext)-to-node passed|(node-to-sidecar-.*|sidecar-to-node-tcp) lost)$'

# Prints the tables of nftables in the network namespace of a pod on node 1.
tables() { # POD
  local address network
  address=$(field "pod/$1" .status.podIP)
  for network in /run/netns/*; do
    if [[ $(nsenter --net="$network" ip -o address) == *" $address/"* ]]; then nsenter --net="$network" nft list tables; return; fi
  done
  fail "no network namespace has the address of $1"
}

expect_released() {
  local node pod
  for node in "$NODE1" "$NODE2"; do eventually lacks ' --node-agent' on_node "$node" ps -o pid,args; done
  for pod in client redis; do within node lacks meshstore tables $pod || fail "$pod still has its rules"; done
  # Only a pod that was created in the mesh keeps a condition.
  within node lacks meshstore.io/InMesh field pod/redis .status.conditions || fail "redis still has its condition"
  within node check Left condition client
  check Hostname=web call client "http://web.$BASE-node:8080/"
  check status=000 call client "http://web.$BASE-sidecar:8080/"
  lacks node-agent system get daemonsets,serviceaccounts,jobs,clusterroles,clusterrolebindings,validatingadmissionpolicies -o name >"$WORK/left" ||
    fail "objects of the agent or of its hook are left: $(grep node-agent "$WORK/left")"
}

disabled_agent() {
  local upgrading mode number=0
  tolerate "$RELEASED"
  within node check meshstore tables redis
  defer upgrade nodeAgent.enabled=true
  upgrade nodeAgent.enabled=false &
  upgrading=$!
  for mode in "${MODES[@]}"; do defer within "$mode" k delete pods -l app=during --wait=false; done
  # None of these pods may wait for an agent that is gone. Each exits at once, so that the nodes have room for all.
  while kill -0 $upgrading 2>/dev/null; do
    number=$((number + 1))
    for mode in "${MODES[@]}"; do
      within "$mode" k run "during-$number" --image "$BUSYBOX_IMAGE" --labels app=during --restart Never --command -- true
    done
    sleep 10
  done
  wait $upgrading
  for mode in "${MODES[@]}"; do within "$mode" k wait --timeout 60s --for 'jsonpath={.status.phase}=Succeeded' pods -l app=during; done
  expect_released

  upgrade nodeAgent.enabled=true
  await_rollouts
  await_joined
}

# Helm is interrupted while the hook waits for the agents to stop, and the release is rolled back.
interrupted_hook() {
  local upgrading
  finalizers() { system patch daemonset meshstore-node-agent --type json -p "[$1]"; }
  tolerate "$RELEASED"
  defer upgrade nodeAgent.enabled=true
  # This finalizer keeps the hook waiting, as the agent of a dead node would.
  finalizers '{"op": "add", "path": "/metadata/finalizers", "value": ["meshstore.io/test"]}'
  helm upgrade meshstore "$CHART" --namespace "$SERVERS_NAMESPACE" --reuse-values --set nodeAgent.enabled=false &
  upgrading=$!
  TIMEOUT=300 expect Z system get daemonset meshstore-node-agent -o jsonpath='{.metadata.deletionTimestamp}'
  kill $upgrading
  wait $upgrading || true
  helm rollback meshstore --namespace "$SERVERS_NAMESPACE"
  eventually lacks meshstore-node-agent system get pods
  finalizers '{"op": "remove", "path": "/metadata/finalizers"}'
  expect 'its remaining objects stay' system logs job/meshstore-remove-node-agent
  system get serviceaccount,clusterrole,clusterrolebinding meshstore-node-agent
  expect 'meshstore-node-agent is missing' "$MESHSTORE" doctor

  upgrade nodeAgent.enabled=true
  await_rollouts
  await_joined
}

uninstall() {
  tolerate "$RELEASED|^admission lost"
  helm uninstall meshstore --namespace "$SERVERS_NAMESPACE" --timeout 5m
  expect_released
  lacks meshstore-uninstall system get jobs,serviceaccounts,roles,clusterroles -o name >/dev/null || fail "objects of the hook are left"
  system get secret/meshstore-ca persistentvolumeclaim/data-meshstore-{0,1,2}
}
