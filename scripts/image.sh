#!/usr/bin/env bash
# Builds the container image from a binary and this machine's nft and libraries. It needs no container engine.
#
#   scripts/image.sh archive BINARY FILE [NAME:TAG]   writes what `docker load`, `podman load`, `ctr images import` and skopeo read
#   scripts/image.sh files BINARY DIRECTORY           writes only the image's files, for the Dockerfile
set -euo pipefail
PATH=$PATH:/usr/sbin

files() { # BINARY DIRECTORY
  local binary=$1 root=$2 nft file
  nft=$(command -v nft) || { echo "image.sh: nft is missing: install the package nftables" >&2; exit 1; }
  umask 022
  mkdir -p "$root"/{etc,tmp,usr/local/bin,usr/sbin}
  chmod 755 "$root"
  chmod 1777 "$root/tmp"
  strip -o "$root/usr/local/bin/meshstore" "$binary"
  chmod 755 "$root/usr/local/bin/meshstore"
  cp -L "$nft" "$root/usr/sbin/nft"
  ldd "$binary" "$nft" | grep -oP '\s\K/\S+' | sort -u | xargs cp -L --parents -t "$root"
  # Only by this cache does the loader find a library outside its default directories, such as that of a newer GCC.
  if [ -e /etc/ld.so.cache ]; then install -m 644 /etc/ld.so.cache "$root/etc"; fi
  # The public CAs are for ACME, JWKS and TLS origination.
  for file in /etc/protocols /etc/ssl/certs/ca-certificates.crt; do
    if [ -e $file ]; then install -D -m 644 $file "$root$file"; else echo "image.sh: the image lacks $file, as this machine does" >&2; fi
  done
  echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
}

archive() { # BINARY FILE [NAME:TAG]
  local name=${3:-meshstore:$("$1" --version | cut -d' ' -f2)} architecture
  local tar=(tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner)
  architecture=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  files "$1" "$work/root"
  "${tar[@]}" -C "$work/root" -cf "$work/layer.tar" .
  # The Dockerfile has the same.
  cat >"$work/config.json" <<JSON
{"architecture": "$architecture", "os": "linux",
 "config": {"User": "65532:65532", "Env": ["PATH=/usr/local/bin:/usr/sbin"], "Entrypoint": ["/usr/local/bin/meshstore"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum "$work/layer.tar" | cut -c-64)"]}}
JSON
  echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$name\"], \"Layers\": [\"layer.tar\"]}]" >"$work/manifest.json"
  mkdir -p "$(dirname "$2")"
  "${tar[@]}" -C "$work" -c manifest.json config.json layer.tar >"$2"
  echo "Wrote the image $name to $2"
}

case ${1:-}/$# in
files/3 | archive/[34]) "$@" ;;
*) sed -n '2,5s/^# \?//p' "$0" >&2; exit 2 ;;
esac
