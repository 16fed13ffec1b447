#!/usr/bin/env bash
# Prints what some tests need and this machine does not allow, separated by commas.
#
# `make` passes the list to the tests in MESHSTORE_MAY_SKIP. In CI, a test that is skipped for any other reason fails.
# Network namespaces are never listed, because most end-to-end tests need them. CI must run as root.
set -euo pipefail
cd "$(dirname "$0")/.."

missing=()
has() { command -v "$1" >/dev/null; }
cannot() { ! "$@" >/dev/null 2>&1; }
runs_container() (
  script=$PWD/tests/end_to_end/run/programs/container.sh work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  cd "$work" && mkdir root && cp "$(command -v busybox)" root && unshare --mount sh "$script" true
)

cannot unshare --mount mount -t tmpfs tmpfs /mnt && missing+=(mount)
{ cannot losetup --find || cannot test "$(id -u)" -eq 0; } && missing+=(loop)
cannot unshare --mount --net sh -c 'test -c /dev/fuse && : <>/dev/fuse' && missing+=(fuse)
# A program that is not installed is no missing ability: the tests that need it must fail.
has podman && cannot runs_container && missing+=(podman)
has strace && cannot strace -f true && missing+=(strace)
# Only conda-forge has these.
has micromamba || has conda || missing+=(minio gitea vault)
cannot tests/kubernetes/cluster.sh check && missing+=(kubernetes)

IFS=,
echo "${missing[*]}"
