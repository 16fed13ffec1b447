#!/usr/bin/env bash
# Checks the dependencies against RustSec's advisories: scripts/advisories.sh CARGO_DENY
#
# The database is fetched, unless ADVISORY_DB names a directory with a copy of it. Without either, the check is skipped with a message.
set -euo pipefail

readonly cargo_deny=$1
readonly url=https://github.com/rustsec/advisory-db

if [ -n "${ADVISORY_DB:-}" ]; then
  # cargo-deny only clones, so the copy becomes a repository that git takes for the real one.
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  git init --quiet --initial-branch main "$scratch/copy"
  cp -R "$ADVISORY_DB"/* "$scratch/copy"
  git -C "$scratch/copy" add .
  git -C "$scratch/copy" -c user.name=copy -c user.email=copy@localhost commit --quiet --message copy
  printf '[advisories]\ndb-path = "%s"\ndb-urls = ["%s"]\n' "$scratch/db" "$url" >"$scratch/lines"
  sed -e "/^\[advisories\]/{r $scratch/lines" -e 'd}' deny.toml >"$scratch/deny.toml"
  GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.file://$scratch/copy.insteadOf" GIT_CONFIG_VALUE_0=$url \
    "$cargo_deny" --workspace --config "$scratch/deny.toml" check advisories
elif GIT_TERMINAL_PROMPT=0 timeout 20 git ls-remote "$url" HEAD >/dev/null 2>&1; then
  "$cargo_deny" --workspace check advisories
else
  echo "The advisories were not checked: $url cannot be reached. Set ADVISORY_DB to a copy of it." >&2
  # The workflows allow no skip.
  [ "${MESHSTORE_MAY_SKIP:-}" != none ]
fi
