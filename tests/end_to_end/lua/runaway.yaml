# The path names a function that exceeds a limit. The test expects `loop` on line 2 of the script.
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: runaway}
spec:
  lua:
    inlineCode: |
      local cases = {}
      function cases.loop() while true do end end
      function cases.pcall() while true do pcall(cases.loop) end end
      function cases.pattern() return ("a"):rep(50):match(("a*"):rep(50) .. "b") end
      function cases.recursion() return 1 + cases.recursion() end
      function cases.string() return ("a"):rep(2 ^ 29) end

      function envoy_on_request(handle)
        local case = cases[handle:headers():get(":path"):sub(2)]
        if case then case() end
      end
