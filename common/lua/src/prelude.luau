-- Prepares the globals of a VM, and builds the objects of Envoy's API from the functions of api.rs.
--
-- This part is written in Luau because a Rust function cannot yield. A script may replace any global, so the prelude keeps
-- those that it needs in locals.
local host, top_level = ...
local globals, error, getmetatable, rawget, select, setmetatable = _G, error, getmetatable, rawget, select, setmetatable
local raw_pairs, tonumber, tostring, type = pairs, tonumber, tostring, type
local concat, info, raw_sort, sub, yield = table.concat, debug.info, table.sort, string.sub, coroutine.yield

-- mlua's `require` reads files. The others would let a script compile code, or reach into this prelude.
for _, name in { "require", "loadstring", "getfenv", "setfenv", "debug", "coroutine" } do
	globals[name] = nil
end

-- A function of the host, and the host's response to a yield, begin with a flag for success. So each error is a plain string.
local function checked(is_ok, ...)
	if not is_ok then
		error((...), 0)
	end
	return ...
end

-- Luau cannot interrupt a plain search or the repetition of a set, whose time grows with the product of both lengths.
for _, name in { "find", "match", "gmatch", "gsub", "split" } do
	local search = string[name]
	string[name] = function(text, pattern, ...)
		if type(text) == "string" and type(pattern) == "string" and #text * #pattern > 2 ^ 28 then
			error(`limit exceeded: the pattern of string.{name} is too long for a text of {#text} bytes`, 0)
		end
		return search(text, pattern, ...)
	end
end

-- In Envoy, `%s` formats any value. Scripts rely on that when they log a header that may be missing.
local raw_format, unpack = string.format, unpack
function string.format(template, ...)
	local values, count = { ... }, select("#", ...)
	for index = 1, count do
		values[index] = if type(values[index]) == "number" then values[index] else tostring(values[index])
	end
	return raw_format(template, unpack(values, 1, count))
end

-- Envoy has all of `strftime`. Luau lacks these conversions, which timestamps often use.
local raw_date, gsub, time = os.date, string.gsub, os.time
function os.date(template, seconds)
	seconds = seconds or time()
	return raw_date(gsub(template or "%c", "%%(.)", { F = "%Y-%m-%d", T = "%H:%M:%S", s = seconds }), seconds)
end

-- Luau can interrupt a sort only in a comparison function that is written in Lua.
function table.sort(list, precedes)
	raw_sort(list, function(a, b)
		return if precedes then precedes(a, b) else a < b
	end)
end

-- Envoy's objects are iterated through `__pairs`, which Luau lacks.
function pairs(value)
	local class = getmetatable(value)
	return (type(class) == "table" and rawget(class, "__pairs") or raw_pairs)(value)
end

EnvoyTimestampResolution = { MILLISECOND = 0, MICROSECOND = 1 }

function print(...)
	local parts = { ... }
	for index = 1, select("#", ...) do
		parts[index] = tostring(parts[index])
	end
	checked(host.logInfo(concat(parts, "\t")))
end

-- The state of the current run: the objects that it has created, and the body once the script has asked for it. With
-- `bodyChunks()`, `body` has the bytes of the current chunk, and `chunk` is its buffer.
local live, body, is_body_read, chunk, has_last_chunk
-- A long stream may create any number of objects, so `live` must not keep them from the garbage collector.
local weak_keys = { __mode = "k" }

-- The methods of all classes, for the warnings about a script.
local method_names = {}

-- Returns a constructor. `of_host` names the methods that are functions of the host, and `methods` has the others.
local function class(class_name, of_host, methods, iterate)
	for _, name in of_host do
		methods[name] = function(...)
			return checked(host[name](...))
		end
	end
	local function guarded(name, method)
		return function(object, ...)
			if not live[object] then
				error(`{name}() needs a {class_name} of the current request, as in {class_name}:{name}()`, 0)
			end
			return method(...)
		end
	end
	for name, method in methods do
		methods[name] = guarded(name, method)
		method_names[#method_names + 1] = name
	end
	setmetatable(methods, {
		__index = function(_, name)
			error(`the method {class_name}:{name}() is not supported`, 0)
		end,
	})
	local metatable = { __index = methods, __pairs = iterate and guarded("pairs", iterate) }
	return function()
		local object = setmetatable({}, metatable)
		live[object] = true
		return object
	end
end

-- Iterates over a list in which names and values alternate.
local function each_header(list)
	local index = 0
	return function()
		index += 2
		return list[index - 1], list[index]
	end
end

local new_headers = class("headers", { "get", "getAtIndex", "getNumValues", "add", "replace", "remove" }, {}, function()
	return each_header(checked(host.all_headers()))
end)

local new_buffer = class("body", {}, {
	length = function()
		return #body
	end,
	getBytes = function(index, length)
		index, length = tonumber(index), tonumber(length)
		if not (index and length and index >= 0 and length >= 0 and index + length <= #body) then
			error(`getBytes(index, length) needs a range within the body's {#body} bytes`, 0)
		end
		return sub(body, index + 1, index + length)
	end,
	setBytes = function(bytes)
		body = checked(host.set_body(bytes))
		return #body
	end,
})

local new_metadata = class("dynamicMetadata", { "set" }, {
	get = function(filter)
		return checked(host.metadata(filter))[filter]
	end,
}, function()
	return raw_pairs(checked(host.metadata()))
end)

local function property(name)
	return checked(host.property(name))
end

-- Adds a method for each of these properties of the stream.
local function with_properties(methods, names)
	for _, name in names do
		methods[name] = function()
			return property(name)
		end
	end
	return methods
end

local new_subject = class("parsedSubjectPeerCertificate", {}, with_properties({}, { "commonName", "organizationName" }))

local new_tls = class("downstreamSslConnection", {}, with_properties({
	parsedSubjectPeerCertificate = function()
		return if property("peerCertificateValidated") then new_subject() else nil
	end,
}, {
	"tlsVersion", "ciphersuiteId", "ciphersuiteString", "peerCertificatePresented", "peerCertificateValidated",
	"subjectPeerCertificate", "uriSanPeerCertificate", "dnsSansPeerCertificate", "oidsPeerCertificate",
	"issuerPeerCertificate", "serialNumberPeerCertificate", "validFromPeerCertificate", "expirationPeerCertificate",
	"sha256PeerCertificateDigest", "urlEncodedPemEncodedPeerCertificate", "urlEncodedPemEncodedPeerCertificateChain",
	"subjectLocalCertificate", "uriSanLocalCertificate", "dnsSansLocalCertificate", "oidsLocalCertificate",
}))

local function tls()
	return if property("ssl") then new_tls() else nil
end

local new_connection = class("connection", {}, { ssl = tls })

local new_stream_info = class("streamInfo", {}, with_properties({
	dynamicMetadata = new_metadata,
	downstreamSslConnection = tls,
}, {
	"protocol", "requestedServerName", "downstreamRemoteAddress", "downstreamDirectRemoteAddress",
	"downstreamLocalAddress", "downstreamDirectLocalAddress",
}))

local function read_body(always_wrap)
	if not is_body_read then
		body = checked(yield("body"))
		is_body_read = true
	end
	if always_wrap then
		body = body or ""
	end
	return body and new_buffer()
end

-- The host forwards a chunk when the script asks for the next one. It holds the last chunk back until the run ends.
local function next_chunk()
	if has_last_chunk then
		return nil
	end
	if is_body_read then
		has_last_chunk = true
		return read_body()
	end
	local bytes, is_last = checked(yield("chunk"))
	has_last_chunk = is_last
	if bytes == "" then
		-- The last buffer stays valid. What the script writes into it is appended to the body.
		body = ""
		return nil
	end
	if chunk then
		live[chunk] = nil
	end
	body, chunk = bytes, new_buffer()
	return chunk
end

local function http_call(cluster, headers, request_body, options, asynchronous)
	if type(options) ~= "table" then
		options = { timeout_ms = options, asynchronous = asynchronous }
	end
	for name in raw_pairs(options) do
		if name ~= "timeout_ms" and name ~= "asynchronous" and name ~= "return_duplicate_headers" then
			error(`the option {name} of httpCall() is not supported`, 0)
		end
	end
	local list, response_body = checked(yield("call", cluster, headers, request_body, options.timeout_ms, options.asynchronous))
	if not list then
		return
	end
	local response_headers = {}
	for name, value in each_header(list) do
		local earlier = options.return_duplicate_headers and response_headers[name]
		if type(earlier) == "table" then
			earlier[#earlier + 1] = value
		else
			response_headers[name] = if earlier then { earlier, value } else value
		end
	end
	return response_headers, response_body
end

local new_handle = class("handle", {
	"base64Escape", "timestamp", "timestampString", "logTrace", "logDebug", "logInfo", "logWarn", "logErr", "logCritical",
}, {
	headers = new_headers,
	connection = new_connection,
	streamInfo = new_stream_info,
	httpCall = http_call,
	body = read_body,
	bodyChunks = function()
		has_last_chunk = has_last_chunk and not is_body_read
		return next_chunk
	end,
	-- The host resumes the run only to raise an error.
	respond = function(headers, response_body)
		checked(yield("respond", headers, response_body))
	end,
})

local function run(entry_point)
	live, body, is_body_read, chunk, has_last_chunk = setmetatable({}, weak_keys), nil, false, nil, false
	if top_level then
		top_level()
		top_level = nil
		if rawget(globals, "envoy_on_request") == nil and rawget(globals, "envoy_on_response") == nil then
			error("the script defines no global function envoy_on_request or envoy_on_response", 0)
		end
	end
	local entry = rawget(globals, entry_point)
	if entry ~= nil then
		entry(new_handle())
	end
end

-- The innermost line of the script on the stack of a run that has failed.
local function current_line(thread)
	for level = 0, 20 do
		local source, line = info(thread, level, "sl")
		if source == "script" then
			return line
		end
	end
	return nil
end

return run, current_line, method_names
