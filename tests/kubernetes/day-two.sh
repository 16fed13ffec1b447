#!/usr/bin/env bash
# The life of a cluster under traffic: Helm, three servers, both modes, a Gateway, STRICT mTLS and short certificates.
# run.sh starts it on node 1, as `day-two.sh BINARY`. ONLY="drain lost_node" selects steps. README.md describes the results.
set -euo pipefail
shopt -s inherit_errexit
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") BASE=day-two NAMESPACE=day-two TIMEOUT=180
source "$HERE/lib.sh"
source "$HERE/day-two/traffic.sh"
source "$HERE/day-two/steps.sh"
CHART=$HERE/../../deploy/helm/meshstore NODE2=node2 CERTIFICATE_SECONDS=180 GATEWAY_PODS=gateway.networking.k8s.io/gateway-name=edge
MODES=(sidecar node)
SERVERS=(meshstore-{0,1,2})

# In the order in which they run. The rotation follows a lost volume and a hot restart. It precedes each step that runs
# `doctor`, because it would wait for the certificate of that command's user.
STEPS=(
  quiet
  lost_volume
  image_upgrade
  route_churn
  agent_restarts
  killed_leader
  ca_rotation
  server_restarts
  backend_restarts
  scale_down
  gateway_restarts
  isolated_syncer
  api_server_restart
  mtls_value
  refused_values
  quorum_warning
  lost_node
  drain
  disabled_agent
  interrupted_hook
  uninstall
)

# Runs a command in the namespace of a mode. The default namespace is outside the mesh.
within() { NAMESPACE=$BASE-$1 "${@:2}"; } # MODE COMMAND...
manifest() { sed "s|TOOLS_IMAGE|$TOOLS_IMAGE|; s|MODE|${2:-}|" "$HERE/day-two/$1.yaml"; } # NAME [MODE]

# Waits until a rollout is complete, and its old pods are gone.
await_pods() { # OBJECT SELECTOR
  k rollout status --timeout "${TIMEOUT}s" "$1" >/dev/null
  eventually lacks Terminating k get pods -l "$2"
}

await_rollouts() {
  local object server mode
  for object in statefulset/meshstore daemonset/meshstore-node-agent; do system rollout status --timeout "${TIMEOUT}s" $object >/dev/null; done
  # The status of a StatefulSet lags behind a pod that has just been deleted.
  for server in "${SERVERS[@]}"; do expect True system get pod "$server" -o jsonpath='{.status.conditions[?(@.type=="Ready")].status}'; done
  await_pods deployment/edge-meshstore "$GATEWAY_PODS"
  for mode in "${MODES[@]}"; do within "$mode" await_pods deployment/web app=web; done
}

await_joined() {
  local pod
  for pod in $(within node k get pods -l 'app in (web, redis, client)' -o jsonpath='{.items[*].metadata.name}'); do within node expect Joined condition "$pod"; done
}

install_mesh() {
  local mode
  # This pod joins while it runs, so it loses its condition when it leaves the mesh. All later pods wait for the agent.
  create_namespace "$BASE-node"
  manifest redis | within node k apply -f -
  helm install meshstore "$CHART" --namespace "$SERVERS_NAMESPACE" --create-namespace --wait --timeout 5m -f - <<YAML
{image: '$MESHSTORE_IMAGE', servers: 3, mtls: strict, nodeAgent: {enabled: true}, server: {extraArgs: ['--limit=svid-ttl=${CERTIFICATE_SECONDS}s']}}
YAML
  kubectl label namespace "$BASE-node" meshstore.io/dataplane-mode=node
  create_namespace "$BASE-sidecar" meshstore.io/inject=enabled
  create_namespace "$BASE"
  expect meshstore-proxy within sidecar k run dry --image "$TOOLS_IMAGE" --dry-run=server -o jsonpath='{.spec.initContainers[*].name}'
  manifest outside | k apply -f -
  for mode in "${MODES[@]}"; do { manifest backends "$mode"; route "$mode"; } | within "$mode" k apply -f -; done
  manifest redis | within sidecar k apply -f -
  eventually k scale deployment/edge-meshstore --replicas 2
  wait_for Programmed gtw/edge
  GATEWAY=$(field gtw/edge '.status.addresses[0].value')
  k rollout status --timeout "${TIMEOUT}s" daemonset/shell
  await_rollouts
  within sidecar wait_for Ready pod/redis
  await_joined
}

# The pods and the logs have changed by the end of the suite, so each failed step prints them.
diagnose_step() { # NAME
  local namespace
  kubectl get pods -A -o wide
  kubectl get events -A --field-selector type=Warning --sort-by .lastTimestamp | tail -n 20
  on meshstore-0 mesh alerts
  system logs -l app.kubernetes.io/name=meshstore --prefix --timestamps --ignore-errors --tail 20
  k logs -l "$GATEWAY_PODS" --prefix --ignore-errors --tail 10
  within sidecar k logs -l 'app in (client, redis)' -c meshstore-proxy --prefix --ignore-errors --tail 10
  # run.sh keeps this directory after a failure.
  for namespace in "$SERVERS_NAMESPACE" "$BASE"{,-sidecar}; do
    kubectl -n "$namespace" logs -l 'app!=shell' --all-containers --prefix --timestamps --ignore-errors --tail=-1
  done >"$KUBE_DIR/logs/pods-after-$1.log"
}

# Call it outside any condition, where bash would ignore `set -e`.
run_step() ( # FUNCTION
  set -e
  DEFERRED=
  trap 'eval "$DEFERRED" >/dev/null 2>&1' EXIT
  "$1"
)

# Waits until the cluster and the traffic have recovered from a step. Call it outside any condition, too.
recover() ( # FUNCTION
  set -e
  local outcome=ok
  if [ "$1" = uninstall ]; then outcome=.; else await_rollouts; fi
  TIMEOUT=60 eventually have_all_called "$(now)" $outcome
  now >"$WORK/end"
  # The calls that have started until then belong to this step.
  TIMEOUT=30 eventually have_all_called "$(<"$WORK/end")" .
)

clean_up() {
  local status=$?
  set +e
  ((status == 0 || ${#results[@]} > 0)) || diagnose_step install >&2
  jobs -pr | xargs -r kill
  rm -rf "$WORK"
  exit $status
}

for name in ${ONLY:-}; do
  [[ " ${STEPS[*]} " == *" $name "* ]] || fail "ONLY has $name, but the steps are: ${STEPS[*]}"
done
WORK=$(mktemp -d)
export XDG_STATE_HOME=$WORK
results=()
trap clean_up EXIT

step "Helm installs the mesh, and the traffic starts"
install_mesh
start_traffic
for mode in "${MODES[@]}"; do within "$mode" wait_for Ready pod/client; done
eventually have_all_called "$(now)" ok
from=$(now)

for name in "${STEPS[@]}"; do
  [[ -z ${ONLY:-} || " $ONLY " == *" $name "* ]] || continue
  [[ $name != interrupted_hook || -n ${ONLY:-} || ${LONG:-} == 1 ]] || continue
  step "$name, from $(date -u +%T) UTC"
  start=$SECONDS result=passed
  tolerate ''
  rm -f "$WORK/end"
  set +e
  run_step "$name"
  failures=$?
  recover "$name"
  ((failures + $? == 0)) || result=FAILED
  to=$(cat "$WORK/end" 2>/dev/null || now)
  count_calls "$from" "$to" || result=FAILED
  [ $result = passed ] || diagnose_step "$name" >&2
  set -e
  from=$to
  results+=("$(printf '%-8s %7d %s  %s' $result $((SECONDS - start)) "$(<"$WORK/count")" "$name")")
  echo "${results[-1]}"
done

step "results, after $SECONDS s"
printf '%-8s %7s %6s %6s %6s %9s  %s\n' '' seconds calls lost passed tolerated step
printf '%s\n' "${results[@]}"
[[ ${results[*]} != *FAILED* ]]
