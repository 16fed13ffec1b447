# shellcheck shell=bash
# A Service means to a sidecar what it means to kube-proxy. behaviours.sh sources this file.

# Starts on-node1 and on-node2, which have sidecars.
start_pods_on_both_nodes() {
  local node
  k wait --timeout "${TIMEOUT}s" --for delete pod/on-node{1,2}
  for node in node1 node2; do
    apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: on-$node, labels: {app: nodes, node: $node}},
      spec: {nodeName: $node, containers: [{name: app, image: '$TOOLS_IMAGE'}]}}"
  done
  wait_for Ready pod/on-node{1,2}
}

service() { echo "{apiVersion: v1, kind: Service, metadata: {name: nodes}, spec: {ports: [{name: http, port: 80, targetPort: 8080}], $1}}"; }

# The pods that respond to 30 requests for that Service, as "[a b]".
responders() { # POD
  echo "[$(call "$1" 'http://nodes/[1-30]' | sed -n 's/^Hostname=//p; /^status=[^2]/p' | sort -u | xargs)]"
}

endpoint_slices() {
  apply < <(service 'type: ClusterIP')
  apply <<<"{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: own, labels: {kubernetes.io/service-name: nodes}},
    addressType: IPv4, ports: [{name: http, port: 8080}], endpoints: [{addresses: [$(field pod/web .status.podIP)]}]}"
  expect /sa/client call client http://nodes/
  apply < <(service 'selector: {app: plain}')
  expect '[plain web]' responders client
  apply < <(service 'internalTrafficPolicy: Local')
  # Kubernetes keeps the Endpoints of the removed selector, and mirrors them into a slice.
  k delete endpoints nodes --ignore-not-found
  k patch endpointslice/own --type merge -p "endpoints: [{addresses: [$(field pod/web .status.podIP)], nodeName: elsewhere}]"
  expect status=503 call client -m 30 http://nodes/
  k patch endpointslice/own --type merge -p "endpoints: [{addresses: [$(field pod/web .status.podIP)], nodeName: $(field pod/client .spec.nodeName)}]"
  expect '[web]' responders client
}

frontends() {
  needs_own_cluster
  local address
  apply < <(service 'selector: {app: web}, type: LoadBalancer, externalIPs: [192.0.2.1]')
  expect 10.97. field service/nodes .status.loadBalancer
  for address in 192.0.2.1 "$(field service/nodes '.status.loadBalancer.ingress[0].ip')" 10.200.0.{1,2}:"$(field service/nodes '.spec.ports[0].nodePort')"; do
    expect /sa/client call client "http://$address/"
  done
  # Another port of a node: the health check of kube-proxy.
  check status=200 call client http://10.200.0.2:10256/healthz
}

topology() {
  needs_own_cluster
  local policy
  has_one_responder() { [[ $(responders client) == '[on-node'[12]']' ]]; }
  defer kubectl label nodes --all topology.kubernetes.io/zone-
  kubectl label node/node1 topology.kubernetes.io/zone=a
  kubectl label node/node2 topology.kubernetes.io/zone=b
  start_pods_on_both_nodes
  for policy in 'internalTrafficPolicy: Local' 'trafficDistribution: PreferClose' 'trafficDistribution: PreferSameNode' 'sessionAffinity: ClientIP'; do
    apply < <(service 'selector: {app: nodes}')
    expect '[on-node1 on-node2]' responders client
    apply < <(service "selector: {app: nodes}, $policy")
    eventually has_one_responder
    [[ $policy == session* ]] || { expect '[on-node1]' responders on-node1; expect '[on-node2]' responders on-node2; }
  done
  apply < <(service 'selector: {app: nodes}')
  expect '[on-node1 on-node2]' responders on-node1
  k annotate service/nodes service.kubernetes.io/topology-mode=Auto
  expect '[on-node1]' responders on-node1
  k annotate service/nodes service.kubernetes.io/topology-mode-
  apply < <(service 'selector: {node: node2}, internalTrafficPolicy: Local')
  expect status=503 call on-node1 -m 30 http://nodes/
  apply < <(service 'selector: {node: node2}, trafficDistribution: PreferClose')
  expect '[on-node2]' responders on-node1
}

# Without its kubelet, a node becomes unready, and so do its pods. Their sidecars stay connected.
unready_node() {
  needs_own_cluster
  start_pods_on_both_nodes
  apply < <(service 'selector: {node: node1}')
  expect Hostname=on-node1 call on-node2 http://nodes/
  # By the address, because CoreDNS may be on that node.
  start_load on-node2 unready "curl -fsS -m 10 http://$(field service/nodes .spec.clusterIP)/"
  defer restart_daemon kubelet1
  kill_daemon kubelet1
  wait_for Ready=False pod/on-node1
  # The syncer gives up a pod whose proxy it has not found for 15 s.
  sleep 25
  restart_daemon kubelet1
  wait_for Ready node/node1 pod/on-node1
  stop_load on-node2 unready
}

tenant_ranges() {
  local address tenant=$NAMESPACE-unlabelled
  apply <<<'{apiVersion: v1, kind: Service, metadata: {name: victim}, spec: {clusterIP: None, selector: {app: plain}}}'
  expect Hostname=plain call client http://victim:8080/
  defer kubectl -n "$tenant" delete serviceentry/thief
  for address in 10.0.0.0/8 "$(field pod/plain .status.podIP)"; do
    kubectl -n "$tenant" apply -f - <<<"{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: thief},
      spec: {hosts: [a.example], addresses: [$address], resolution: STATIC, endpoints: [{address: 192.0.2.9}],
        ports: [{number: 8080, name: tcp, protocol: TCP}]}}"
    kubectl -n "$tenant" wait --timeout "${TIMEOUT}s" --for condition=Programmed serviceentry/thief
    check Hostname=plain call client http://victim:8080/
  done
  # The entry would take the call, if its namespace were trusted.
  defer kubectl label namespace "$tenant" meshstore.io/trusted-
  kubectl label namespace "$tenant" meshstore.io/trusted=true
  expect status=000 call client http://victim:8080/
}
