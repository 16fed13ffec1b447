#!/usr/bin/env bash
# Builds the files of a release, for this machine's architecture. `make dist` calls it.
#
#   scripts/dist.sh binary                   builds the portable binary, and prints its path
#   scripts/dist.sh deb BINARY DIRECTORY     writes the Debian package
#   scripts/dist.sh all BINARY DIRECTORY     writes the package, the tarball, the image, the chart, the SBOMs and SHA256SUMS
set -euo pipefail
shopt -s inherit_errexit
umask 022

# That of RHEL 8, the oldest distribution that is still supported.
readonly glibc=2.28
readonly cache=${MESHSTORE_CACHE:-$HOME/.cache/meshstore}
repository=$(realpath "$(dirname "$0")/..")
machine=$(uname -m)
architecture=$(sed 's/x86_64/amd64/; s/aarch64/arm64/' <<<"$machine")
PATH=$cache/venv/zig/bin:$cache/bin:$PATH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Zig's toolchain links against an old glibc, and links the C++ runtime statically. So the binary does not depend on the
# distribution that builds it. A static glibc or musl would not do: they ignore or break the host's NSS modules.
binary() {
  cd "$repository"
  export ROCKSDB_CXX="python3 -m ziglang c++ -g0 -target $machine-linux-gnu.$glibc"
  scripts/rocksdb.sh build dist
  ROCKSDB_LIB_DIR=$(scripts/rocksdb.sh dir dist) ROCKSDB_STATIC=1 \
    cargo zigbuild --locked --profile dist --bin meshstore --target "$machine-unknown-linux-gnu.$glibc"
  realpath "${CARGO_TARGET_DIR:-target}/$machine-unknown-linux-gnu/dist/meshstore"
}

version() { "$1" --version | cut -d ' ' -f 2; }

# The files below /usr, which the tarball has too.
stage() { # BINARY
  local usr=$work/root/usr
  mkdir -p "$usr"/{bin,share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}}
  # Function names stay, for backtraces and profiles.
  strip --strip-debug -o "$usr/bin/meshstore" "$1"
  "$1" completion bash >"$usr/share/bash-completion/completions/meshstore"
  "$1" completion zsh >"$usr/share/zsh/vendor-completions/_meshstore"
  "$1" completion fish >"$usr/share/fish/vendor_completions.d/meshstore.fish"
  "$1" man-pages "$usr/share/man/man1"
  gzip -9n "$usr"/share/man/man1/*
  install -D -m 644 -t "$usr/lib/systemd/system" "$repository"/deploy/systemd/*.{service,timer}
  install -D -m 644 "$repository/deploy/systemd/sysusers.conf" "$usr/lib/sysusers.d/meshstore.conf"
  install -D -m 644 -t "$usr/share/meshstore" "$repository"/deploy/{systemd/sidecar.conf,prometheus/rules.yaml}
  install -D -m 644 "$repository/LICENSE" "$usr/share/doc/meshstore/copyright"
  gzip -9n <"$repository/CHANGELOG.md" >"$usr/share/doc/meshstore/changelog.gz"
}

deb() { # BINARY DIRECTORY
  local root=$work/root libc
  stage "$1"
  libc=$(objdump -p "$1" | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1)
  mkdir -p "$2" "$root/etc/meshstore"
  install -D -t "$root/DEBIAN" "$repository"/deploy/debian/{postinst,prerm,postrm}
  sed "s/@VERSION@/$(version "$1")/; s/@ARCHITECTURE@/$architecture/; s/@LIBC@/$libc/; s/@SIZE@/$(du -sk "$root" | cut -f 1)/" \
    "$repository/deploy/debian/control" >"$root/DEBIAN/control"
  (cd "$root" && find usr -type f -exec md5sum {} + >DEBIAN/md5sums)
  dpkg-deb --root-owner-group -Z"${DEB_COMPRESSION:-xz}" --build "$root" "$2" >/dev/null
}

# CycloneDX: the crates of the binary, and the npm packages of the dashboard that it embeds.
sboms() ( # DIRECTORY VERSION
  cd "$repository"
  cargo cyclonedx --quiet --format json --spec-version 1.5 --describe binaries --no-build-deps
  # It names the workspace's crates by their absolute paths.
  sed "s|file://$repository|file://.|g" meshstore_bin.cdx.json >"$1/meshstore.cdx.json"
  find . -name '*_bin.cdx.json' -not -path './target/*' -delete
  # npm needs a version, and the dashboard has none of its own.
  install -D -m 644 -t "$work/meshstore-dashboard" control/dashboard/package{,-lock}.json
  cd "$work/meshstore-dashboard"
  npm version --no-git-tag-version "$2" >/dev/null
  # The npm of Debian and Ubuntu is too old for this command.
  npx --yes npm@10.9.2 sbom --sbom-format cyclonedx --package-lock-only --omit dev >"$1/dashboard.cdx.json"
)

# The layout of `helm package`. The archive is reproducible, so the builds for all architectures write the same file.
chart() { # DIRECTORY VERSION
  tar --sort=name --mtime=@0 --mode=u=rwX,go=rX --owner=0 --group=0 --numeric-owner -C "$repository/deploy/helm" \
    -czf "$1/meshstore-$2.tgz" meshstore
}

all() { # BINARY DIRECTORY
  local name out=$work/out
  name=meshstore-$(version "$1")-linux-$architecture
  mkdir -p "$2" "$work/root/usr/share/doc/meshstore"
  sboms "$work/root/usr/share/doc/meshstore" "$(version "$1")"
  deb "$1" "$out"
  cp "$work/root/usr/share/doc/meshstore/meshstore.cdx.json" "$out/$name.cdx.json"
  tar --sort=name --owner=0 --group=0 --numeric-owner --transform "s/^usr/$name/" -C "$work/root" -czf "$out/$name.tar.gz" usr
  "$repository/scripts/image.sh" archive "$1" "$out/$name.image.tar" >/dev/null
  gzip -n "$out/$name.image.tar"
  chart "$out" "$(version "$1")"
  (cd "$out" && sha256sum meshstore* | tee SHA256SUMS)
  mv "$out"/* "$2"
  echo "Wrote these files to $2"
}

case ${1:-}/$# in
binary/1 | deb/3 | all/3) "$@" ;;
*)
  sed -n '2,6s/^# \?//p' "$0" >&2
  exit 2
  ;;
esac
