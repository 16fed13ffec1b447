# Each entry is a host, with the annotations of its Ingress for the path "/". A second Ingress has the path "/a/b".
locations.test:
  server-snippet: |
    add_header X-Server yes;
    location /metrics { deny all; }
    location /a { return 410; }
    location = /robots.txt { return 200 "User-agent: *\nDisallow: /\n"; }
    location = /state { default_type application/json; add_header X-Own yes; return 200 '{}'; }
    location ~* \.php$ { return 404; }
    location ^~ /static { return 401; }
    location /static/old { return 402; }
    location /office { allow 127.0.0.1; deny all; }
    location /vpn { allow 10.0.0.0/8; deny all; }
    location ~ ^/docs/(.*) { return 301 https://docs.test/v1/$1; }
    location /outer { location /outer/inner { return 409; } if ($request_method = PUT) { return 405; } }
  requests: |
    GET /cart => 200 v1 x-server:yes
    GET /metrics/all => 403 <x-server
    GET //%6detrics => 403
    GET /a/c => 410
    GET /a/b => 200 v2 x-server:yes
    GET /a/b/c => 200 v2
    GET /a/bc => 410
    GET /a/b/c.PHP => 404
    GET /c.php%0a => 404
    GET /cart?.php => 200 v1
    GET /robots.txt => 200 content-type:text/plain text:Disallow
    GET /state => 200 content-type:application/json <x-server
    GET /static/c.php => 401
    GET /static/old/c => 402
    GET /static/old/c.php => 404
    GET /office => 404
    GET /vpn => 403
    GET /docs/c?d => 301 location:https://docs.test/v1/c
    PUT /outer/inner => 409
    PUT /outer => 405
    GET /outer => 404
server-conditions.test:
  server-snippet: |
    proxy_set_header X-Inherited yes;
    if ($host != server-conditions.test) { return 421; }
    if ($http_user_agent ~* (spider|crawler)) { return 403; }
    if ($request_method !~ ^(GET|HEAD)$) { return 405; }
    rewrite ^/old/(.*)$ /new/$1 permanent;
    location /hidden { return 404; }
  requests: |
    GET / => 200 v1 >x-inherited
    GET /a/b user-agent:Spider/2 => 403
    PUT /hidden => 405
    GET /old/c?d => 301 location:http://server-conditions.test/new/c?d
conditions.test:
  configuration-snippet: |
    location /nested { return 409; }
    if ($http_x_key = "") { return 401; }
    if ($http_x_debug) { return 400; }
    if ( $uri !~ ^/(c|d\.js)$ ) { return 404; }
    if ($request_uri ~* "debug=1") { return 403 "no debugging"; }
    if ($host ~ ^conditions\.test$) { add_header X-Host yes; }
  requests: |
    GET /nested => 409
    GET /c => 401
    GET /a/b => 200 v2
    GET /c?e x-key:1 x-debug:0 => 200 v1 x-host:yes
    GET /c x-key:1 x-debug:1 => 400
    GET /e?/c x-key:1 => 404
    GET /c?DEBUG=1 x-key:1 => 403
redirects.test:
  configuration-snippet: |
    rewrite ^(/app)$ $1/ redirect;
    rewrite ^/drop(.*) https://new.test$1? permanent;
    rewrite ^/same https://$host$uri;
    rewrite ^/whole https://new.test$request_uri? permanent;
    if ($uri = /path) { return 307 /elsewhere; }
    if ($http_x_again) { return 302 $request_uri; }
    if ($scheme = http) { return https://new.test$request_uri; }
  requests: |
    GET /app?c => 302 location:http://redirects.test/app/?c
    GET //evil.test/ x-again:1 => 302 location:http://redirects.test//evil.test/
    GET /app%0a => 302 location:http://redirects.test/app/
    GET /drop/c?d => 301 location:https://new.test/c
    GET /same/c?d => 302 location:https://redirects.test/same/c?d
    GET /whole?d => 301 location:https://new.test/whole?d
    GET /path?d => 307 location:http://redirects.test/elsewhere
    GET /c%2Fe//f?d => 302 location:https://new.test/c%2Fe//f?d
headers.test:
  server-snippet: 'add_header X-Server yes; more_set_headers "X-Site: $host";'
  configuration-snippet: |
    add_header Cache-Control max-age=60;
    add_header X-Frame-Options DENY always;
    more_clear_headers X-Debug;
    proxy_hide_header X-Powered-By;
    proxy_set_header X-Method $request_method;
    proxy_set_header X-Admin "";
    more_clear_input_headers X-Internal;
    if ($uri ~ \.js$) { add_header X-Script yes; more_set_input_headers "X-Kind: script"; }
    if ($http_origin ~ \.test$) { add_header Access-Control-Allow-Origin $http_origin; }
    if ($request_method = OPTIONS) { add_header Access-Control-Max-Age 5; return 204; }
  requests: |
    GET / x-admin:1 x-internal:1 => 200 v1 cache-control:max-age=60 <x-server >x-method:GET >x-admin >x-internal
    GET / x-do:404@v1 => 404 <cache-control x-frame-options:DENY x-site:headers.test
    GET / x-do:x-debug=1@v1,x-powered-by=php@v1 => 200 <x-debug <x-powered-by
    GET /c.js => 200 v1 x-script:yes <x-frame-options >x-kind:script >x-method:GET
    GET /c.js origin:http://c.test => 200 access-control-allow-origin:http://c.test <x-script
    OPTIONS /c.js => 204 access-control-max-age:5 <x-script
addresses.test:
  server-snippet: deny 127.0.0.1; allow 127.0.0.0/8; deny all;
  configuration-snippet: allow 127.0.0.1; deny 127.0.0.0/8;
  requests: |
    GET / => 200 v1
    GET /a/b => 403
user.test:
  auth-url: http://v3.default.svc/check
  configuration-snippet: |
    auth_request_set $user $upstream_http_x_email;
    proxy_set_header X-User $user;
    proxy_set_header Authorization "Bearer:$user";
    add_header X-Greeting $user;
    if ($uri = /ping) { return 200; }
  requests: |
    GET / x-user:root x-do:x-email=ann@v3 => 200 v1 >x-user:ann >authorization:Bearer:ann >x-email x-greeting:ann
    GET / x-user:root => 200 v1 >x-user <x-greeting
    GET / x-do:401@v3 => 401
    GET /ping x-do:401@v3 => 200 upstreams:none
office.test:
  satisfy: any
  auth-url: http://v3.default.svc/check
  configuration-snippet: |
    allow 127.0.0.1; deny all;
    auth_request_set $token $upstream_http_x_token;
    proxy_set_header Authorization $token;
  requests: GET / authorization:forged x-do:401@v3 => 200 v1 upstreams:v1 >authorization
travel.test:
  satisfy: any
  auth-url: http://v3.default.svc/check
  auth-type: basic
  auth-secret: users
  auth-realm: Staff
  configuration-snippet: allow 10.0.0.0/8; deny all;
  requests: |
    GET / => 200 v1
    GET / x-do:401@v3 => 401 'www-authenticate:Basic realm="Staff"'
    GET / x-do:401@v3 'authorization:Basic YW5uOnNlY3JldA==' => 200 v1
    GET / x-do:401@v3 'authorization:Basic YW5uOndyb25n' => 401
