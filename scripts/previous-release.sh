#!/usr/bin/env bash
# Builds the previous release, once, and prints the path of its binary. `make test-upgrade` upgrades from it.
set -euo pipefail
cd "$(dirname "$0")/.."

# The last commit of 0.2.
readonly commit=08adc598f88f98e30fa230f9b2adc4d3f311b319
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
