#!/usr/bin/env bash
# Measures node mode: the time from a label to mTLS, and the memory for 30 idle pods. run.sh starts it on node 1, as `node-scale.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-node-scale LABEL=meshstore.io/dataplane-mode=node
source "$HERE/lib.sh"
trap '(($? == 0)) || diagnose >&2' EXIT

mebibytes() { # FIELD-PATTERN PID...
  local pid
  for pid in "${@:2}"; do cat "/proc/$pid/smaps_rollup"; done | awk "/^$1:/ { kib += \$2 } END { printf \"%.0f\", kib / 1024 }"
}

step "install"
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict --set nodeAgent.enabled=true >/dev/null
create_namespace "$NAMESPACE"
k run caller --image "$TOOLS_IMAGE" --labels $LABEL --overrides '{"spec": {"nodeName": "node2"}}'
for pod in web-{1..30}; do k run "$pod" --image "$TOOLS_IMAGE" --overrides '{"spec": {"nodeName": "node1"}}' --port 8080 --expose >/dev/null; done
wait_for Ready pods --all >/dev/null

step "from the start of 'kubectl label' to the first response with the caller's identity"
for pod in web-{1..5}; do
  k exec caller -c caller -- timeout "$TIMEOUT" sh -c "until curl -s http://$pod:8080/ | grep -q spiffe; do sleep 0.02; done" &
  sleep 2
  start=$(date +%s%3N)
  k label pod "$pod" $LABEL >/dev/null
  wait $!
  echo "$pod: $(($(date +%s%3N) - start)) ms"
done

step "memory, half a minute after all pods have joined"
kubectl label namespace "$NAMESPACE" $LABEL
wait_for meshstore.io/InMesh pods --all >/dev/null
sleep 30
for role in sidecar node-agent; do
  mapfile -t pids < <(pgrep -f "meshstore proxy $role")
  echo "${#pids[@]} x $role: $(mebibytes 'Private_(Clean|Dirty)' "${pids[@]}") MiB private, $(mebibytes Pss "${pids[@]}") MiB PSS"
done
