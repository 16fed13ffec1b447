#!/usr/bin/env bash
# Builds the previous release, once, and prints the path of its binary. `make test-upgrade` upgrades from it.
set -euo pipefail
cd "$(dirname "$0")/.."

# Release 0.5.0.
readonly commit=6b4515808138cd7532379dff109dc8d70bcae3d0
readonly directory=${MESHSTORE_CACHE:-$HOME/.cache/meshstore}/releases/$commit

if [ ! -x "$directory/meshstore" ]; then
  git cat-file -e "$commit" || {
    echo "This clone lacks the commit $commit. Fetch it: git fetch --unshallow" >&2
    exit 1
  }
  mkdir -p "$directory/source"
  git archive "$commit" | tar -x --touch -C "$directory/source"
  # The build shares compiled dependencies with this checkout, but must not share our own crates. Cargo names those alike
  # in both trees, and compares only file times. With a workspace wrapper, cargo gives them other names.
  RUSTC_WORKSPACE_WRAPPER=$(command -v env) make -C "$directory/source" build >&2
  cp "${CARGO_TARGET_DIR:-$HOME/.cache/meshstore/target}/debug/meshstore" "$directory"
  rm -r "$directory/source"
fi
echo "$directory/meshstore"
