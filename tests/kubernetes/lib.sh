# shellcheck shell=bash
# What the suites share. A suite may set NAMESPACE, SERVERS_NAMESPACE and TIMEOUT before it sources this file.
NAMESPACE=${NAMESPACE:-meshstore-smoke} SERVERS_NAMESPACE=${SERVERS_NAMESPACE:-meshstore-system} TIMEOUT=${TIMEOUT:-180} DEFERRED=
export BUSYBOX_IMAGE=${BUSYBOX_IMAGE:-busybox:1.37}

k() { kubectl -n "$NAMESPACE" "$@"; }
step() { printf '\n== %s\n' "$*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }
skip_step() { [ -z "${CI:-}" ] || fail "CI skips no step: $*"; echo "skipped: $*"; } # REASON
get() { k exec "$1" -c app -- timeout 5 wget -qO- "$2"; } # POD URL
call() { k exec "$1" -c app -- curl -sS -m 5 -w '\nstatus=%{http_code}\n' "${@:2}"; } # POD CURL-ARGUMENT...; status=000 without a response
# `kubectl exec` interleaves stdout and stderr at any byte, which can split a line. So curl writes its verbose log to stdout.
call_verbose() { call "$1" --verbose --stderr - "${@:2}"; } # POD CURL-ARGUMENT...
field() { k get "$1" -o jsonpath="{$2}"; } # OBJECT PATH
wait_for() { k wait --timeout "${TIMEOUT}s" --for "condition=$1" "${@:2}"; } # CONDITION OBJECT...
system() { kubectl -n "$SERVERS_NAMESPACE" "$@"; }

# Repeats a command until its output has a text.
expect() { # TEXT COMMAND...
  local text=$1 end=$((SECONDS + TIMEOUT)) output; shift
  until output=$("$@" 2>&1 || true); [[ $output == *"$text"* ]]; do
    ((SECONDS < end)) || fail "$* printed no '$text', but: $output"
    sleep 0.5
  done
}

# The same with one attempt.
check() { TIMEOUT=0 expect "$@"; } # TEXT COMMAND...

# Retries a command until it succeeds.
eventually() { # COMMAND...
  local end=$((SECONDS + TIMEOUT)) output
  until output=$("$@" 2>&1); do
    ((SECONDS < end)) || fail "$* did not succeed: $output"
    sleep 0.5
  done
}

# Whether a command succeeds without a text in its output.
lacks() { # TEXT COMMAND...
  local output
  output=$("${@:2}") && echo "$output" && [[ $output != *"$1"* ]]
}

# Returns once the namespace accepts pods.
create_namespace() { # NAME LABEL...
  kubectl create namespace "$1"
  (($# == 1)) || kubectl label namespace "$@"
  eventually kubectl -n "$1" get serviceaccount default
}

# Fails unless the command fails with this text.
refused() { # TEXT COMMAND...
  local output
  output=$("${@:2}" 2>&1) && fail "${*:2} has succeeded: $output"
  [[ $output == *"$1"* ]] || fail "${*:2} printed no '$1', but: $output"
}

# The cluster of run.sh has no StorageClass.
provide_volume() {
  [ "${KUBE_DIR:-}" ] || return 0
  local path
  path=$(mktemp -d "$KUBE_DIR/state/volume.XXXX")
  chown 65532:65532 "$path"
  kubectl create -f - <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {generateName: meshstore-},
    spec: {capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], hostPath: {path: '$path'}}}"
}

lose_volume() { # ORDINAL
  system delete persistentvolumeclaim "data-meshstore-$1" --wait=false
  system delete pod "meshstore-$1"
  provide_volume
}

# Runs a command when a behaviour ends, also after a failure. The last one runs first.
defer() { DEFERRED="($(printf '%q ' "$@")) || true; $DEFERRED"; }

# Repeats a command in a pod, also while the API server is down.
start_load() { # POD NAME COMMAND
  defer k exec "$1" -c app -- rm -f "/tmp/$2.on"
  k exec "$1" -c app -- sh -c "touch /tmp/$2.on
    { while [ -e /tmp/$2.on ]; do $3 >/dev/null && echo served || echo lost; sleep 0.05; done; echo stopped; } >/tmp/$2.log 2>&1 &"
  expect served k exec "$1" -c app -- cat "/tmp/$2.log"
}

# Fails if the command has ever failed.
stop_load() { # POD NAME
  k exec "$1" -c app -- rm "/tmp/$2.on"
  expect stopped k exec "$1" -c app -- tail -n 1 "/tmp/$2.log"
  k exec "$1" -c app -- cat "/tmp/$2.log" >"$WORK/load"
  echo "$2 from $1: $(grep -c served "$WORK/load") rounds without a loss"
  ! grep -vxE 'served|stopped' "$WORK/load" || fail "$2 from $1 has lost requests"
}

diagnose() {
  local pod
  kubectl get pods -A -o wide
  k get events
  for pod in $(k get pods -o name); do k logs "$pod" --all-containers --prefix --ignore-errors --tail 20 || true; done
  system logs meshstore-0 --tail 50
}

# The functions below must run on node 1 of cluster.sh. The two for daemons do not work on kind.
is_kind() { [ "${KUBE_PROVIDER:-}" = kind ]; }
is_own_cluster() { [[ -n ${KUBE_DIR:-} && -e /run/apiserver.pid ]]; }

kill_daemon() { # NAME
  local pid; pid=$(<"/run/$1.pid")
  cat "/proc/$pid/cmdline" >"/run/$1.command"
  kill -KILL "$pid"
  eventually test ! -e "/proc/$pid"
}

# Starts what `kill_daemon` has killed, unless it runs.
restart_daemon() { # NAME
  local command
  [ ! -e "/proc/$(<"/run/$1.pid")" ] || return 0
  mapfile -d '' command <"/run/$1.command"
  (setsid "${command[@]}" </dev/null >>"$KUBE_DIR/logs/$1.log" 2>&1 & echo $! >"/run/$1.pid")
  eventually kubectl get --raw /readyz
}

# Creates the network namespace "vm" beside the nodes.
create_vm() {
  defer ip netns delete vm
  ip netns add vm
  defer ip link delete vm
  ip link add vm type veth peer eth0 netns vm
  ip link set vm master lan up
  ip -n vm -batch - <<<'link set lo up
    link set eth0 up
    address add 10.200.0.50/24 dev eth0
    route add default via 10.200.0.1'
  # On kind, node 2 is not on this bridge, so node 1 forwards to it.
  is_kind || ip -n vm route add 10.244.2.0/24 via 10.200.0.2
}

NODE1=$(uname -n) MEMORY_CGROUPS=/sys/fs/cgroup
[ ! -d $MEMORY_CGROUPS/memory ] || MEMORY_CGROUPS+=/memory # cgroup v1

# Imitates a reboot of node 1. Only the control plane of Kubernetes and the suite survive.
reboot_node() {
  local daemon
  if is_kind; then
    systemctl stop kubelet containerd
  else
    for daemon in kubelet1 containerd1 proxy1; do kill_daemon $daemon; done
  fi
  pkill -KILL containerd-shim
  # shellcheck disable=SC2038 # xargs reads PIDs, not file names.
  find "$MEMORY_CGROUPS" -name cgroup.procs \( -path '*kubepods*' -o -path '*/meshstore/*' \) -exec cat {} + |
    xargs kill -KILL 2>/dev/null || true
  rm -r /run/meshstore-node
  if is_kind; then
    systemctl start containerd kubelet
  else
    restart_daemon containerd1
    eventually ctr version
    for daemon in kubelet1 proxy1; do restart_daemon $daemon; done
  fi
}

# The node agent. `start_agent` and `stop_agent` need the value nodeAgent.nodeSelector={agent: "on"}.
AGENTS=app.kubernetes.io/component=node-agent
condition() { field "pod/$1" ".status.conditions[?(@.type=='meshstore.io/InMesh')]['reason','message']"; } # POD
agent() { system get pods -l $AGENTS --field-selector "spec.nodeName=$1" -o jsonpath='{.items[0].metadata.name}'; } # NODE
cgroup() { echo "$MEMORY_CGROUPS/meshstore/$(field "pod/$1" .metadata.uid)"; } # POD
start_agent() { kubectl label node "$NODE1" agent=on --overwrite; }
stop_agent() { kubectl label node "$NODE1" agent=off --overwrite; eventually lacks " $NODE1 " system get pods -l $AGENTS -o wide; }
