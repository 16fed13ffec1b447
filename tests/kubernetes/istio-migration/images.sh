#!/usr/bin/env bash
# Loads Istio's two images into the cluster of cluster.sh. Istio's programs and Helm charts come from its Go module, and
# are kept in $KUBE_TOOLS/istio. The Envoy is that of `scripts/setup.sh test`.
set -euo pipefail
HERE=$(dirname "$(realpath "$0")") OUT=${KUBE_TOOLS:-/opt/kubernetes}/istio
ENVOY=${MESHSTORE_CACHE:-$HOME/.cache/meshstore}/bin/envoy
# Istio's release tags are no versions of its Go module, so this names a commit.
MODULE_VERSION=v0.0.0-20261107013529-19cc19624069 RELEASE=1.32.0

build() {
  local source
  source=$(go mod download -json "istio.io/istio@$MODULE_VERSION" | sed -nE 's/.*"Dir": "(.*)",/\1/p')
  rm -rf "$OUT"
  mkdir -p "$OUT"
  cp -R --no-preserve=mode "$source"/manifests/charts/{base,istio-control/istio-discovery} "$OUT"
  install -D -m 644 "$source/tools/packaging/common/envoy_bootstrap.json" "$OUT/proxy/var/lib/istio/envoy/envoy_bootstrap_tmpl.json"
  # The compiler is faster without optimizations, and the suite needs none.
  CGO_ENABLED=0 GOBIN=$OUT go install -gcflags='all=-N -l -dwarf=false' -tags vtprotobuf,disable_pgv \
    -ldflags="-s -w -X istio.io/istio/pkg/version.buildVersion=$RELEASE" istio.io/istio/pilot/cmd/pilot-{agent,discovery}@$MODULE_VERSION
  echo $MODULE_VERSION >"$OUT/version"
}

[ -x "$ENVOY" ] || { echo "images.sh: $ENVOY is missing: run scripts/setup.sh test" >&2; exit 1; }
grep -qsxF $MODULE_VERSION "$OUT/version" || build
IMAGE_USER=1337 "$HERE/../cluster.sh" image istio/pilot "$OUT/pilot-discovery"
"$HERE/../cluster.sh" image istio/proxyv2 "$OUT/pilot-agent" "$ENVOY" /usr/sbin/nft "$OUT/proxy"
