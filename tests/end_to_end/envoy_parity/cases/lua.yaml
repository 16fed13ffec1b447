# Each method of the Lua API. The first segment of a path names a function of the script `api`, and the header x-result
# has what that function has returned. Envoy forwards a request after an error, so each case expects some effect.
# Requests go to v2, rerouted requests to v3, and the calls of scripts to v1.
alone: true
requests:
# Headers
- gateway GET lua.test/get x-a:1 => 200 >x-result:1|1|nil
- gateway GET lua.test/get x-a:1 x-a:2 => 200 >x-result:1,2|1,2|nil
- gateway GET lua.test/get "x-a:" => 200 >x-result:||nil
- GET lua.test/get x-a:1 => 200 >x-result:1|1|nil
- gateway GET lua.test/index x-a:1,2 x-a:3 => 200 >x-result:2|1,2|3|nil|nil|1
- gateway GET lua.test/index => 200 >x-result:0|nil|nil|nil|nil|1
- gateway PUT lua.test/pseudo?a=%20 => 200 >x-result:PUT|/pseudo?a=%20|lua.test|http|nil x-result:200|nil
- gateway PUT lua.test/pseudo http:2 => 200 >x-result:PUT|/pseudo|lua.test|http|nil
- gateway GET lua.test/host => 200 >x-result:lua.test
- gateway GET lua.test/edit => 200 >x-a:new >x-b:7 >x-result:new|7|nil x-a:new x-b:7
- gateway GET lua.test/edit x-a:1 x-b:1 x-b:2 x-c:1 x-c:2 => 200 ">x-a:1, new" >x-b:7 >x-c >x-result:1,new|7|nil
- gateway GET lua.test/edit x-do:x-a=1@v2,x-b=1@v2,x-c=1@v2 => 200 "x-a:1, new" x-b:7 <x-c
- gateway GET lua.test/iterate x-a:1 x-a:2 => 200 x-result::status=200
  >x-result::authority=lua.test|:method=GET|:path=/iterate|:scheme=http|x-a=1|x-a=2
- gateway GET lua.test/status => 418 v2
# Rerouting
- gateway GET lua.test/set x-name::path x-value:/moved?a => 200 v3 >path:/moved?a
- GET lua.test/set x-name::path x-value:/moved => 200 v3 >path:/moved
- gateway GET lua.test/set x-name::method x-value:DELETE => 200 v3
- gateway GET lua.test/set x-name:x-canary x-value:yes => 200 v3
- gateway GET lua.test/set x-name::authority x-value:ready.test => 200 v1 >host:ready.test
- gateway GET lua.test/set x-name:host x-value:ready.test => 200 v1 >host:ready.test
- gateway GET lua.test/set x-name::authority x-value:unknown.test => 404 upstreams:none
- gateway GET unknown.test/set x-name::authority x-value:lua.test => 200 v2
# Local replies
- gateway GET lua.test/respond => 202 upstreams:none text:mine "x-a:1, 2" content-type:text/html
- gateway POST lua.test/respond text:hello http:2 => 202 upstreams:none text:mine
- gateway GET lua.test/untyped => 200 upstreams:none text:mine content-type:text/plain
- gateway GET lua.test/redirect => 302 upstreams:none location:/login x-result:302
  "x-order:last, stats, low, high, authn"
- gateway GET lua.test/denied => 403 upstreams:none x-result:403
# Bodies
- gateway POST lua.test/body text:hello => 200 >x-result:5|el| x-result:3|2| text:v2
- gateway POST lua.test/body body:200000 http:2 => 200 >x-result:200000|xx|
- gateway GET lua.test/body x-do:204@v2 => 204 >x-result:nil x-result:nil
- gateway POST lua.test/body content-length:0 => 200 >x-result:nil
- gateway HEAD lua.test/body => 200 x-result:nil content-length:3
- gateway POST lua.test/write text:hello => 200 >x-result:5|7 >content-length:7 content-length:5 text:[v2
- gateway POST lua.test/write => 200 >x-result:0|2 >content-length:2
- gateway POST lua.test/clear text:hello => 200 >x-result:0 >content-length content-length:0
- gateway POST lua.test/chunks text:hello => 200 x-result:hello >content-length:5
- gateway GET lua.test/chunks => 200 "x-result:"
- gateway POST lua.test/count body:3000000 => 200 >x-result:before >content-length:3000000 x-result:3000000|false
- gateway POST lua.test/count body:3000000 http:2 => 200 x-result:3000000|false
- gateway POST lua.test/early body:200000 => 200 >content-length:200000 text:v2
- gateway GET lua.test/rewrite => 200 <content-length text:vv2
# Calls
- gateway GET lua.test/call => 200 v2 >x-result:200|v1|nil x-result:200|v1|nil
- GET lua.test/call => 200 v2 >x-result:200|v1|nil
- gateway POST lua.test/call text:hello x-do:404@v1 => 200 >x-result:404|v1|nil >content-length:5
- gateway GET lua.test/call x-do:204@v1 => 200 >x-result:204|nil|nil
- gateway GET lua.test/call x-do:x-a=1@v1,x-a=2@v1 => 200 >x-result:200|v1|2
- gateway GET lua.test/duplicates x-do:x-a=1@v1,x-a=2@v1 => 200 >x-result:v1|1|2
- gateway GET lua.test/failed x-do:close@v1 x-timeout:20000 => 200 >x-result:503|string
- gateway GET lua.test/failed x-do:20000ms@v1 x-timeout:50 => 200 >x-result:504|string
- request: gateway GET lua.test/report => 200 upstreams:v1,v1,v2 >path:/called?a >host:callee >content-length:5
  varies: Envoy adds headers of its own to a call.
- gateway GET lua.test/invalid => 200 >x-result:false|false|false|false
# The stream
- gateway GET lua.test/metadata => 200 >x-result:nil x-result:new|1.5|true|c|true
- gateway GET lua.test/claims => 200 >x-result:nil
- gateway GET lua.test/claims
  x-token:eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpZCIsInN1YiI6ImFsaWNlIiwibiI6NywiYSI6eyJiIjpbImMiXX0sInNjb3BlIjoiciB3In0.8UoH46bQCTCNRot4oNBoEQ334QqkvFnIke5qjylfifA
  => 200 >x-result:alice|7|c|w x-result:alice|7|c|w
- gateway GET lua.test/tls => 200 >x-result:http|
- gateway:7443 GET https://lua.test/tls => 200 >x-result:https|lua.test||
- gateway:7443 GET https://lua.test/tls cert:bob
  => 200 >x-result:https|lua.test|O=Partner,CN=bob|spiffe://partner.test/bob
- gateway GET lua.test/protocol => 200 >x-result:HTTP/1.1|nil x-result:HTTP/1.1|nil
- gateway GET lua.test/protocol http:2 => 200 >x-result:HTTP/2|nil x-result:HTTP/2|nil
- GET lua.test/protocol => 200 >x-result:HTTP/1.1|nil
- gateway GET lua.test/addresses => 200 >x-result:127.0.0.1|127.0.0.1|true|true|false
- gateway GET lua.test/addresses x-forwarded-for:10.1.2.3 => 200 >x-result:127.0.0.1|127.0.0.1|true|true|false
- GET lua.test/remote x-forwarded-for:10.1.2.3 => 200 >x-result:10.1.2.3:0
- gateway:7443 GET https://lua.test/session cipher:TLS13_AES_128
  => 200 >x-result:TLSv1.3|0x1301|TLS_AES_128_GCM_SHA256
- gateway:7443 GET https://lua.test/session tls:1.2 cipher:AES_128
  => 200 >x-result:TLSv1.2|0xc02b|ECDHE-ECDSA-AES128-GCM-SHA256
- gateway:7443 GET https://lua.test/own => 200 >x-result:O=Partner,CN=shop||shop.test,shop.tls.localhost|2.5.29.17
- gateway:7443 GET https://lua.test/peer => 200 >x-result:false|false|||||0|0
- gateway:7443 GET https://lua.test/peer cert:bob
  => 200 >x-result:true|true|O=Partner,CN=ca|626f62|bob.test,bob.tls.localhost|2.5.29.17|157766400|67090118400
- gateway:7443 GET https://lua.test/subject => 200 >x-result:nil
- gateway:7443 GET https://lua.test/subject cert:bob => 200 >x-result:bob|Partner
- gateway:7443 GET https://lua.test/encoded => 200 >x-result:||
# The certificates differ in each run, so this case only compares the two proxies.
- gateway:7443 GET https://lua.test/encoded cert:bob => 200 v2
- gateway GET lua.test/time => 200 >x-result:true|true|13|13|16|false
- gateway GET lua.test/base64 => 200 >x-result:|YQ==|AP/+
- gateway GET lua.test/log => 200 >x-result:logged
# Phases and priorities
- gateway GET lua.test/ => 200 ">x-order:authn, high, low, stats, last" "x-order:last, stats, low, high, authn"
# Errors
- gateway GET lua.test/ x-skipped:1 => 200 v2 >x-skipped:before
- request: gateway GET lua.test/fail => 500 upstreams:none
  difference: Envoy forwards the request after an error.
- request: gateway GET lua.test/late => 500 upstreams:v2
  difference: Envoy forwards the response after an error.
- request: gateway GET lua.test/unsupported => 500 upstreams:none
  difference: The built-in proxy has only a subset of Envoy's API.
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: api}
spec:
  phase: STATS
  priority: 1
  lua:
    inlineCode: |
      local V1 = "outbound|80|v1|echo.test"
      local request, response, both = {}, {}, {}

      local function metadata(handle) return handle:streamInfo():dynamicMetadata() end
      local function text(buffer) return buffer:getBytes(0, buffer:length()) end
      local function call_head(headers)
        return {[":method"] = "POST", [":path"] = "/called?a", [":authority"] = "callee", ["x-do"] = headers:get("x-do")}
      end

      function request.get(_, headers) return headers:get("x-a"), headers:get("X-A"), (headers:get("x-missing")) end
      function request.index(_, headers)
        local function at(index) return (headers:getAtIndex("x-a", index)) end
        return headers:getNumValues("x-a"), at(0), at(1), at(2), at(-1), headers:getNumValues(":path")
      end
      function request.pseudo(_, headers)
        local function get(name) return (headers:get(":" .. name)) end
        return get("method"), get("path"), get("authority"), get("scheme"), get("status")
      end
      function response.pseudo(_, headers) return headers:get(":status"), (headers:get(":path")) end
      function request.host(_, headers) return (headers:get("host")) end
      function both.edit(_, headers)
        headers:add("X-A", "new")
        headers:replace("x-b", 7)
        headers:remove("X-C")
        return headers:get("x-a"), headers:get("x-b"), (headers:get("x-c"))
      end
      function both.iterate(_, headers)
        local found = {}
        for name, value in pairs(headers) do
          if name == "x-a" or name:sub(1, 1) == ":" then table.insert(found, name .. "=" .. value) end
        end
        table.sort(found)
        return unpack(found)
      end
      function response.status(_, headers) headers:replace(":status", 418) end
      function request.set(_, headers) headers:replace(headers:get("x-name"), headers:get("x-value")) end

      function request.respond(handle)
        handle:respond({[":status"] = "202", ["content-type"] = "text/html", ["x-a"] = {"1", "2"}}, "mine")
        error("respond does not return")
      end
      function request.untyped(handle) handle:respond({[":status"] = "200"}, "mine") end
      function request.redirect(handle) handle:respond({[":status"] = 302, location = "/login"}) end
      function response.redirect(_, headers) return headers:get(":status") end
      function response.unreached(_, headers) return headers:get(":status") end

      function both.body(handle)
        local body = handle:body()
        if not body then return nil end
        return body:length(), body:getBytes(1, 2):match("%w*"), body:getBytes(0, 0)
      end
      function both.write(handle)
        local body = handle:body(true)
        local before = body:length()
        return before, body:setBytes("[" .. text(body) .. "]")
      end
      function both.clear(handle) return handle:body():setBytes("") end
      function request.chunks(handle)
        local all = ""
        for chunk in handle:bodyChunks() do all = all .. text(chunk) end
        metadata(handle):set("test", "body", all)
      end
      function response.chunks(handle) return metadata(handle):get("test").body end
      function request.count(handle, headers)
        headers:replace("x-result", "before")
        local bytes = 0
        for chunk in handle:bodyChunks() do bytes = bytes + chunk:length() end
        local is_writable = pcall(function() handle:headers():add("x-late", "1") end)
        metadata(handle):set("test", "count", bytes .. "|" .. tostring(is_writable))
      end
      function response.count(handle) return metadata(handle):get("test").count end
      function both.early(handle)
        for _ in handle:bodyChunks() do return end
      end
      function response.rewrite(handle, headers)
        headers:remove("content-length")
        for chunk in handle:bodyChunks() do chunk:setBytes((text(chunk):gsub("v", "vv"))) end
      end

      function both.call(handle, headers)
        local reply, body = handle:httpCall(V1, call_head(headers), nil, 20000)
        return reply[":status"], body and body:match("%w*"), reply["x-a"]
      end
      function request.duplicates(handle, headers)
        local reply = handle:httpCall(V1, call_head(headers), "", {timeout_ms = 20000, return_duplicate_headers = true})
        return reply.backend, unpack(reply["x-a"])
      end
      function request.failed(handle, headers)
        local reply, body = handle:httpCall(V1, call_head(headers), "a", tonumber(headers:get("x-timeout")))
        return reply[":status"], type(body)
      end
      function request.report(handle, headers)
        local head = call_head(headers)
        head["x-case"] = headers:get("x-case")
        assert(handle:httpCall(V1, head, "hello", 20000, true) == nil)
        assert(handle:httpCall(V1, head, "hello", {asynchronous = true}) == nil)
      end
      function request.invalid(handle, headers)
        local function try(method, ...) return (pcall(handle[method], handle, ...)) end
        return try("httpCall", "unknown", call_head(headers), "", 1000), try("httpCall", V1, {}, "", 1000),
          try("httpCall", V1, call_head(headers), "", -1), try("respond", {[":status"] = "99"})
      end

      function request.metadata(handle)
        metadata(handle):set("mine", "text", "old")
        metadata(handle):set("mine", "text", "new")
        metadata(handle):set("mine", "table", {number = 1.5, flag = true, list = {"b", "c"}})
        return (metadata(handle):get("missing"))
      end
      function response.metadata(handle)
        local mine, all = metadata(handle):get("mine"), {}
        for name, entries in pairs(metadata(handle)) do all[name] = entries end
        return mine.text, mine.table.number, mine.table.flag, mine.table.list[2], all.mine.table.flag
      end
      function both.claims(handle)
        local jwt = metadata(handle):get("envoy.filters.http.jwt_authn")
        if not jwt then return nil end
        return jwt.payload.sub, jwt.payload.n, jwt.payload.a.b[1], jwt.payload.scope[2]
      end
      function request.tls(handle, headers)
        local name, tls = handle:streamInfo():requestedServerName(), handle:streamInfo():downstreamSslConnection()
        if not tls then return headers:get(":scheme"), name end
        return headers:get(":scheme"), name, tls:subjectPeerCertificate(), table.concat(tls:uriSanPeerCertificate())
      end
      function both.protocol(handle) return handle:streamInfo():protocol(), (handle:connection():ssl()) end
      function request.remote(handle) return handle:streamInfo():downstreamRemoteAddress() end
      function request.addresses(handle)
        local info = handle:streamInfo()
        local remote, own = info:downstreamRemoteAddress(), info:downstreamLocalAddress()
        return remote:match("^(.*):[1-9]%d*$"), own:match("^(.*):[1-9]%d*$"),
          remote == info:downstreamDirectRemoteAddress(), own == info:downstreamDirectLocalAddress(), remote == own
      end
      function request.session(handle)
        local tls = handle:connection():ssl()
        return tls:tlsVersion(), tls:ciphersuiteId(), tls:ciphersuiteString()
      end
      function request.own(handle)
        local tls = handle:connection():ssl()
        return tls:subjectLocalCertificate(), table.concat(tls:uriSanLocalCertificate(), ","),
          table.concat(tls:dnsSansLocalCertificate(), ","), table.concat(tls:oidsLocalCertificate(), ",")
      end
      function request.peer(handle)
        local tls = handle:connection():ssl()
        return tls:peerCertificatePresented(), tls:peerCertificateValidated(), tls:issuerPeerCertificate(),
          tls:serialNumberPeerCertificate(), table.concat(tls:dnsSansPeerCertificate(), ","),
          table.concat(tls:oidsPeerCertificate(), ","), tls:validFromPeerCertificate(), tls:expirationPeerCertificate()
      end
      function request.subject(handle)
        local subject = handle:connection():ssl():parsedSubjectPeerCertificate()
        if not subject then return nil end
        return subject:commonName(), table.concat(subject:organizationName(), ",")
      end
      function request.encoded(handle)
        local tls = handle:connection():ssl()
        return tls:sha256PeerCertificateDigest(), tls:urlEncodedPemEncodedPeerCertificate(),
          tls:urlEncodedPemEncodedPeerCertificateChain()
      end
      function request.time(handle)
        local milli, micro = EnvoyTimestampResolution.MILLISECOND, EnvoyTimestampResolution.MICROSECOND
        local function is_now(time) return math.abs(time / 1000 - os.time()) < 60 end
        return is_now(handle:timestamp()), is_now(handle:timestamp(milli)), #handle:timestampString(),
          #handle:timestampString(milli), #handle:timestampString(micro), (pcall(handle.timestamp, handle, micro))
      end
      function request.base64(handle)
        return handle:base64Escape(""), handle:base64Escape("a"), handle:base64Escape("\0\255\254")
      end
      function request.log(handle)
        for _, level in ipairs({"Trace", "Debug", "Info", "Warn", "Err", "Critical"}) do
          handle["log" .. level](handle, level)
        end
        return "logged"
      end

      function request.fail(_, headers) return headers:get("x-missing"):lower() end
      function response.late(handle) handle:respond({[":status"] = "200"}) end
      function request.unsupported(handle) return handle:streamInfo():virtualClusterName() end

      local function report(handle, ...)
        local results = {}
        for index = 1, select("#", ...) do results[index] = tostring((select(index, ...))) end
        if #results > 0 then handle:headers():replace("x-result", table.concat(results, "|")) end
      end
      local function run(case, handle)
        if case then report(handle, case(handle, handle:headers())) end
      end
      function envoy_on_request(handle)
        local name = handle:headers():get(":path"):match("^/(%w*)")
        metadata(handle):set("test", "name", name)
        run(request[name] or both[name], handle)
      end
      function envoy_on_response(handle)
        local test = metadata(handle):get("test") or {name = "unreached"}
        run(response[test.name] or both[test.name], handle)
      end
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: last}
spec:
  priority: 9
  lua:
    inlineCode: |
      function envoy_on_response(handle) handle:headers():add("x-order", "last") end
      envoy_on_request = envoy_on_response
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: stats, annotations: {meshstore.io/on-error: skip}}
spec:
  phase: STATS
  lua:
    inlineCode: |
      function envoy_on_response(handle) handle:headers():add("x-order", "stats") end
      function envoy_on_request(handle)
        envoy_on_response(handle)
        if handle:headers():get("x-skipped") then
          handle:headers():replace("x-skipped", "before")
          error("skipped")
        end
      end
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: a-low}
spec:
  phase: AUTHZ
  priority: -1
  lua:
    inlineCode: |
      function envoy_on_response(handle) handle:headers():add("x-order", "low") end
      envoy_on_request = envoy_on_response
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: b-high}
spec:
  phase: AUTHZ
  priority: 5
  lua:
    inlineCode: |
      function envoy_on_response(handle) handle:headers():add("x-order", "high") end
      envoy_on_request = envoy_on_response
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: authn}
spec:
  phase: AUTHN
  lua:
    inlineCode: |
      function envoy_on_response(handle) handle:headers():add("x-order", "authn") end
      function envoy_on_request(handle)
        handle:headers():add("x-order", "authn")
        local token = handle:headers():get("x-token")
        if token then handle:headers():replace("authorization", "Bearer " .. token) end
      end
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  # The key is "secret".
  jwtRules: [{issuer: id, jwks: '{"keys":[{"kty":"oct","alg":"HS256","k":"c2VjcmV0"}]}'}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: denied}
spec: {action: DENY, rules: [{to: [{operation: {paths: [/denied]}}]}]}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: tls-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers:
  - port: {number: {port:7443}, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [lua.test]
    tls:
      mode: OPTIONAL_MUTUAL
      serverCertificate: {file:shop.crt}
      privateKey: {file:shop.key}
      caCertificates: {file:ca.crt}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: lua}
spec:
  hosts: [lua.test]
  gateways: [mesh, edge-ours, edge-envoy, tls-ours, tls-envoy]
  http:
  - match: [{uri: {prefix: /moved}}, {method: {exact: DELETE}}, {headers: {x-canary: {exact: "yes"}}}]
    route: [{destination: {host: echo.test, subset: v3}}]
  - route: [{destination: {host: echo.test, subset: v2}}]
