# Logs one message at each level.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: logging}
spec:
  lua:
    inlineCode: |
      function envoy_on_request(handle)
        for _, level in ipairs({"Trace", "Debug", "Info", "Warn", "Err", "Critical"}) do
          handle["log" .. level](handle, "message-" .. level)
        end
      end
