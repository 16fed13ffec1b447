# shellcheck shell=bash
# vault.rs puts this before each script.
# The helpers search the standard error of functions, so the trace of `bash -x` must not be there.
exec {BASH_XTRACEFD}>&2
prints() { until "${@:2}" 2>&1 | grep -- "$1"; do sleep 0.5; done; } # TEXT COMMAND...
refused() { # TEXT COMMAND...
  local output
  if output=$("${@:2}" 2>&1); then return 1; fi
  grep -- "$1" <<<"$output" || { echo "$output"; return 1; }
}
start_server() { # FLAG...
  meshstore cluster bootstrap --trust-domain shop.test
  meshstore server "$@" 2>server.log &
  prints default meshstore mesh get peerauthentications -A
}
