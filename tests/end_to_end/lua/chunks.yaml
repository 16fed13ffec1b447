# The request's script turns each "p" into "P", and the response's script turns it back.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: chunks}
spec:
  lua:
    inlineCode: |
      local function text(chunk) return chunk:getBytes(0, chunk:length()) end

      function envoy_on_request(handle)
        if handle:headers():get(":path") == "/ready" then handle:respond({[":status"] = "204"}) end
        for chunk in handle:bodyChunks() do
          if text(chunk):find("!") then handle:respond({[":status"] = "403"}) end
          chunk:setBytes((text(chunk):gsub("p", "P")))
        end
      end

      function envoy_on_response(handle)
        for chunk in handle:bodyChunks() do
          assert(not text(chunk):find("p"))
          chunk:setBytes((text(chunk):gsub("P", "p")))
        end
      end
