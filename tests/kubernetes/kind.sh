# shellcheck shell=bash
# The nodes of cluster.sh as containers of kind. With KUBE_PROVIDER=kind, these functions replace their namesakes there.
#
# Nodes 1 and 2 are kind's workers. The control plane has a third node, so it survives when a suite reboots node 1.
# A suite runs on node 1, which mounts the repository, $KUBE_TOOLS and $MESHSTORE_BINARY at their own paths.
KIND_VERSION=0.32.0
KIND_NODES=(meshstore-test-{control-plane,worker,worker2})
REPOSITORY=$(realpath "$(dirname "$0")/../..")
export KIND_CLUSTER_NAME=meshstore-test

kind() { "$KUBE_TOOLS/kind/kind" "$@"; }
busybox_path() { echo /bin/busybox; }
nodes() { echo 1 2; }
alive() { [ "$(docker inspect --format '{{.State.Running}}' "${KIND_NODES[$1]}" 2>/dev/null)" = true ]; }

on() { # NODE COMMAND...
  docker exec --interactive --workdir "$REPOSITORY" --env KUBECONFIG=/root/admin.conf \
    --env={CI,GATEWAY_ADDRESS,KUBE_PROVIDER,KUBE_TOOLS,{BUSYBOX,ETCDCTL,MESHSTORE,MESHSTORE_NEXT,TOOLS}_IMAGE} \
    "${KIND_NODES[$1]}" "${@:2}"
}

check() {
  [ "$(id -u)" -eq 0 ] || die "a cluster needs root"
  docker info >/dev/null 2>&1 || die "kind needs a running Docker engine"
  check_go
}

install() {
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
    busybox-static curl etcd-client nftables openssl redis-tools >/dev/null
  GOBIN=$KUBE_TOOLS/kind go install "sigs.k8s.io/kind@v$KIND_VERSION"
}

up() {
  local path mounts='' n address
  [ "$*" = '--nodes 2 --ip-family ipv4' ] || die "on kind, the options must be: --nodes 2 --ip-family ipv4"
  for path in "$REPOSITORY" "$KUBE_TOOLS" "${MESHSTORE_BINARY:?name the binary that the suites test}"; do
    mounts+="{hostPath: '$path', containerPath: '$path', readOnly: true}, "
  done
  mkdir -p "$S"
  ln -sfn "$DIR" "$KUBE_TOOLS/last"
  kind create cluster --wait 5m --config - <<YAML
apiVersion: kind.x-k8s.io/v1alpha4
kind: Cluster
networking: {podSubnet: 10.244.0.0/16, serviceSubnet: 10.96.0.0/16}
nodes: [{role: control-plane}, {role: worker, extraMounts: [${mounts%, }]}, {role: worker}]
YAML
  touch "$S/created"
  for n in $(nodes); do kind get kubeconfig --internal | on "$n" tee /root/admin.conf >/dev/null; done
  on 1 kubectl wait --for condition=Ready --timeout 5m nodes --all
  image busybox
  on 1 systemd-run --setenv KUBECONFIG=/root/admin.conf bash "$REPOSITORY/tests/kubernetes/cluster.sh" balancer

  # `create_vm` of lib.sh attaches a virtual machine to this bridge.
  on 1 ip link add lan up type bridge
  on 1 ip address add 10.200.0.1/24 dev lan
  address=$(docker inspect --format '{{.NetworkSettings.Networks.kind.IPAddress}}' "${KIND_NODES[1]}")
  on 2 ip route add 10.200.0.0/24 via "$address"
}

down() { # Keeps DIR/logs.
  [ -e "$S/created" ] || return 0
  kind export logs "$DIR/logs" || true
  kind delete cluster
  rm -rf "$S"
}
