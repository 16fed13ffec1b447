#!/usr/bin/env bash
# Runs a long command, and prints the elapsed time every 45 seconds: scripts/progress.sh COMMAND [ARGUMENT]...
#
# A compiler or a package manager can be silent for minutes. Without this line, a user cannot tell that from a hang.
set -euo pipefail

report() {
  # `sleep` outlives this script, so it must not keep the script's output open.
  while sleep 45 >/dev/null 2>&1 && kill -0 $$ 2>/dev/null; do
    # On a terminal, the line replaces cargo's progress bar, which cargo then draws again.
    [ -t 2 ] && printf '\r\033[K' >&2
    printf '    ... still working, after %d min %02d s\n' $((SECONDS / 60)) $((SECONDS % 60)) >&2
  done
}

report &
trap 'kill $!' EXIT
"$@"
