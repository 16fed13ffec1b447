#!/usr/bin/env bash
# Measures the mesh with 2,000 pods and 500 Services in the API server. run.sh starts it, as `scale.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-scale
: "${TOOLS_IMAGE:?name an image with the programs that README.md lists}"
source "$HERE/lib.sh"

step "install"
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict
create_namespace "$NAMESPACE" meshstore.io/inject=enabled
k run caller --image "$TOOLS_IMAGE"
k run backend --image "$TOOLS_IMAGE" --labels meshstore.io/inject=disabled
k wait --timeout "${TIMEOUT}s" --for condition=Ready pod/caller pod/backend

step "measure"
status=0
python3 "$HERE/scale.py" "$NAMESPACE" "$TOOLS_IMAGE" || status=$?
((status == 0)) || kubectl -n meshstore-system logs meshstore-0 --tail 50 >&2 || true

"$MESHSTORE" uninstall --purge >/dev/null
kubectl delete --ignore-not-found --wait=false "namespace/$NAMESPACE" "node/$NAMESPACE"
exit $status
