# shellcheck shell=bash
# What the suites share. A suite may set NAMESPACE and TIMEOUT before it sources this file.
NAMESPACE=${NAMESPACE:-meshstore-smoke} TIMEOUT=${TIMEOUT:-180}
export BUSYBOX_IMAGE=${BUSYBOX_IMAGE:-busybox:1.37}

k() { kubectl -n "$NAMESPACE" "$@"; }
step() { printf '\n== %s\n' "$*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }
get() { k exec "$1" -c app -- timeout 5 wget -qO- "$2"; } # POD URL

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

diagnose() {
  local pod
  kubectl get pods -A -o wide
  k get events
  for pod in $(k get pods -o name); do k logs "$pod" --all-containers --prefix --ignore-errors --tail 20 || true; done
  kubectl -n meshstore-system logs meshstore-0 --tail 50
}

# Whether this runs on node 1 of cluster.sh. The functions below need that.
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
