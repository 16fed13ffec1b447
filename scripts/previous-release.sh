#!/usr/bin/env bash
# Builds the previous release, once, and prints the path of its binary. `make test-upgrade` upgrades from it.
set -euo pipefail
cd "$(dirname "$0")/.."

# Release 0.3.0.
readonly commit=1c616ce3f5b61d3e89a9d9289f7039c9d43cc415
readonly directory=${MESHSTORE_CACHE:-$HOME/.cache/meshstore}/releases/$commit

if [ ! -x "$directory/meshstore" ]; then
  git cat-file -e "$commit" || {
    echo "This clone lacks the commit $commit. Fetch it: git fetch --unshallow" >&2
    exit 1
  }
  mkdir -p "$directory/source"
  git archive "$commit" | tar -x -C "$directory/source"
  # It shares the compiled dependencies with this checkout.
  make -C "$directory/source" build >&2
  cp "${CARGO_TARGET_DIR:-$HOME/.cache/meshstore/target}/debug/meshstore" "$directory"
  rm -r "$directory/source"
fi
echo "$directory/meshstore"
