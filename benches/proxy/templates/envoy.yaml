# One listener and one cluster. The placeholders choose among the anchors in the node's metadata, which Envoy ignores.
node:
  metadata:
    http_filters:
    - &lua
      name: lua
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
        default_source_code: {inline_string: $script}
    - &router
      name: router
      typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
    network_filters:
    - &http
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: http
      http2_protocol_options: {max_concurrent_streams: 1024}
      route_config:
        virtual_hosts:
        - {name: all, domains: ["*"], routes: [{match: {prefix: /}, route: {cluster: upstream}}]}
      http_filters: [$filters]
    - &tcp
      "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
      stat_prefix: tcp
      cluster: upstream
    transport_sockets:
    - &plaintext
      "@type": type.googleapis.com/envoy.extensions.transport_sockets.raw_buffer.v3.RawBuffer
    - &mtls_server
      "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
      require_client_certificate: true
      common_tls_context: &tls
        tls_params: {tls_maximum_protocol_version: TLSv1_3}
        tls_certificates: [{certificate_chain: {filename: peer.crt}, private_key: {filename: peer.crt.key}}]
        validation_context: {trusted_ca: {filename: ca.crt}}
    - &mtls_client
      "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
      common_tls_context: *tls
    codecs:
    - &http1 {http_protocol_options: {}}
    - &http2 {http2_protocol_options: {max_concurrent_streams: 1024}}

static_resources:
  listeners:
  - address: {socket_address: {address: 127.0.0.1, port_value: $port}}
    filter_chains:
    - filters: [{name: $mode, typed_config: *$mode}]
      transport_socket: {name: $accept, typed_config: *$accept}
  clusters:
  - name: upstream
    circuit_breakers: {thresholds: [{max_connections: 8192, max_pending_requests: 8192, max_requests: 8192}]}
    transport_socket: {name: $connect, typed_config: *$connect}
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: *$codec
    load_assignment:
      cluster_name: upstream
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: $to}}}}]}]
