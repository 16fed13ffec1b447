#!/usr/bin/env bash
# The steps of the release workflow around `make dist`. Run it in the root of the repository.
#
#   scripts/release.sh notes TAG               checks the tag against the versions, and prints its section of the changelog
#   scripts/release.sh macos BINARY DIRECTORY  writes the tarball of the CLI for macOS
#   scripts/release.sh try DIRECTORY           starts the binary on other distributions; needs Docker
#   scripts/release.sh push DIRECTORY IMAGE    pushes and signs the image, and prints its name and digest; needs Docker and cosign
#   scripts/release.sh sign DIRECTORY          writes SHA256SUMS for all files, and its signature; needs cosign
#
# The script also runs on macOS, with bash 3.2 and BSD tools.
set -euo pipefail
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

die() { echo "release.sh: $*" >&2; exit 1; }

notes() { # TAG
  local chart=deploy/helm/meshstore/Chart.yaml field
  [ "$1" = "v$version" ] || die "the tag is $1, but Cargo.toml has the version $version"
  for field in version appVersion; do
    grep -qFx "$field: \"$version\"" $chart || die "the $field in $chart is not $version"
  done
  grep -q "^## $version - [0-9]" CHANGELOG.md || die "CHANGELOG.md has no section '## $version - DATE'"
  awk -v version="$version" '/^## / { current = ($2 == version); next } current' CHANGELOG.md
}

macos() { # BINARY DIRECTORY
  local name
  name=meshstore-$version-darwin-$(uname -m | sed s/x86_64/amd64/)
  # No test runs on macOS, so this shows at least that the binary starts and compiles a configuration.
  "$1" mesh analyze examples/httpbin
  mkdir -p "$2" "$work/$name/bin" "$work/$name/share/doc/meshstore"
  cp "$1" "$work/$name/bin/meshstore"
  cp LICENSE "$work/$name/share/doc/meshstore/copyright"
  # Without this variable, Apple's tar adds a file ._NAME for extended attributes.
  COPYFILE_DISABLE=1 tar -czf "$2/$name.tar.gz" -C "$work" "$name"
}

try() { # DIRECTORY
  local image
  tar -xf "$1/meshstore-$version"-linux-*64.tar.gz -C "$work" --strip-components=1
  for image in rockylinux:8 amazonlinux:2023 fedora:latest debian:12 ubuntu:22.04; do
    docker run --rm --volume "$work/bin:/usr/local/bin:ro" "$image" meshstore cluster bootstrap
  done
}

push() { # DIRECTORY IMAGE
  local tagged=$2:$version architecture digest
  for architecture in amd64 arm64; do
    docker load --input "$1/meshstore-$version-linux-$architecture.image.tar.gz"
    docker tag "meshstore:$version" "$tagged-$architecture"
    docker push "$tagged-$architecture"
  done >&2
  docker buildx imagetools create --tag "$tagged" "$tagged-amd64" "$tagged-arm64" >&2
  digest=$(docker buildx imagetools inspect "$tagged" --format '{{json .Manifest}}' | jq -er .digest)
  cosign sign --yes --recursive "$2@$digest" >&2
  printf 'name=%s\ndigest=%s\n' "$2" "$digest"
}

sign() { # DIRECTORY
  cd "$1"
  sha256sum meshstore* >SHA256SUMS
  cosign sign-blob --yes --bundle SHA256SUMS.sigstore.json SHA256SUMS
}

case ${1:-}/$# in
notes/2 | macos/3 | try/2 | push/3 | sign/2) "$@" ;;
*)
  sed -n '2,8s/^# *//p' "$0" >&2
  exit 2
  ;;
esac
