-- A typical script: it reads, sets and removes a few headers of each request and response.
function envoy_on_request(handle)
  local headers = handle:headers()
  headers:replace("x-tenant", headers:get("x-tenant") or headers:get(":authority"):match("^[^.]+"))
  headers:add("x-original-path", headers:get(":path"))
  headers:remove("x-debug")
end

function envoy_on_response(handle)
  local headers = handle:headers()
  headers:remove("x-powered-by")
  headers:add("x-frame-options", "DENY")
end
