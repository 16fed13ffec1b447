# Makes a stock Envoy offer and accept the same ALPN protocols as Istio's build does with its own filters.
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: alpn, namespace: istio-system}
spec:
  configPatches:
  # The first three patches replace the filter istio.alpn.
  - applyTo: HTTP_FILTER
    match: {context: SIDECAR_OUTBOUND, listener: {portNumber: 8080}}
    patch: &http
      operation: INSERT_FIRST
      value:
        name: alpn
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
          on_request_headers:
          - object_key: envoy.network.application_protocols
            format_string: {text_format_source: {inline_string: "istio-http/1.1,istio,http/1.1"}}
  - applyTo: HTTP_FILTER
    match: {context: GATEWAY}
    patch: *http
  - applyTo: HTTP_FILTER
    match: {context: SIDECAR_OUTBOUND, listener: {portNumber: 7070}}
    patch:
      operation: INSERT_FIRST
      value:
        name: alpn
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
          on_request_headers:
          - object_key: envoy.network.application_protocols
            format_string: {text_format_source: {inline_string: "istio-h2,istio,h2"}}
  # Without its metadata exchange, istiod leaves out istio-peer-exchange. These two patches put it back.
  - applyTo: CLUSTER
    match: {context: SIDECAR_OUTBOUND, cluster: {portNumber: 9090}}
    patch:
      operation: MERGE_AND_REPLACE_LIST
      value:
        transport_socket:
          name: envoy.transport_sockets.tls
          typed_config:
            "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
            common_tls_context: {alpn_protocols: [istio-peer-exchange, istio]}
  - applyTo: FILTER_CHAIN
    match: {context: SIDECAR_INBOUND, listener: {filterChain: {destinationPort: 9090}}}
    patch:
      operation: MERGE_AND_REPLACE_LIST
      value:
        transport_socket:
          name: envoy.transport_sockets.tls
          typed_config:
            "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
            common_tls_context: {alpn_protocols: [istio-peer-exchange, h2, http/1.1]}
