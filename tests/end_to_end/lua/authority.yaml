# A script after authorization. The query names the header that it sets, the new path, or the host that it calls.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: authority}
spec:
  phase: STATS
  lua:
    inlineCode: |
      function envoy_on_request(handle)
        local path, query = handle:headers():get(":path"):match("(.*)%?(.*)")
        if path == "/set" then
          handle:headers():replace(query, "URI=spiffe://cluster.local/ns/default/sa/admin")
        elseif path == "/public" then
          handle:headers():replace(":path", query)
        elseif path == "/call" then
          local head = {[":method"] = "GET", [":path"] = "/", [":authority"] = "imported.test"}
          local reply = handle:httpCall("outbound|80||" .. query, head, nil, 20000)
          handle:respond({[":status"] = reply[":status"]})
        end
      end
      -- A literal name must not give a sidecar the cluster either.
      hidden = "outbound|80||hidden.test"
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: callees}
spec:
  hosts: [imported.test, hidden.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints: [{address: 127.0.0.1, ports: {http: {app}}}]
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: scope}
spec:
  egress: [{hosts: [./imported.test]}]
  outboundTrafficPolicy: {mode: REGISTRY_ONLY}
