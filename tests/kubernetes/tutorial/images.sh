#!/usr/bin/env bash
# Builds the two images of the tutorial from this machine's programs, since our cluster reaches no registry.
# The images have the names of the published ones, so that the manifests need no change.
set -euo pipefail
cluster=$(dirname "$(realpath "$0")")/../cluster.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export IMAGE_USER=1000

mkdir -p "$work"/{common/etc,postgres}
echo 'app:x:1000:1000::/tmp:/bin/sh' >"$work/common/etc/passwd"
"$cluster" image docker.gitea.com/gitea:1.25-rootless "$work/common" "$GITEA" "$(command -v git)"

# Like the entry point of the published image, this one creates the database, and then serves it.
bin=$(dirname "$INITDB")
release=$(dirname "${bin#/}")
cat >"$work/entrypoint" <<END
#!/bin/sh -e
$bin/initdb --no-sync --username postgres --encoding UTF8 --auth trust /tmp/db
echo "host all all all \$POSTGRES_HOST_AUTH_METHOD" >>/tmp/db/pg_hba.conf
exec $bin/postgres -D /tmp/db -F -h '*' -k ''
END
chmod +x "$work/entrypoint"
tar -ch -C / "$release"/bin/{initdb,postgres} "$release"/lib/{plpgsql,dict_snowball}.so usr/share/postgresql | tar -x -C "$work/postgres"
"$cluster" image postgres:18 "$work/common" "$work/postgres" "$work/entrypoint" "$INITDB" "$bin/postgres"
