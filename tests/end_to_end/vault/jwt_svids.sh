# shellcheck shell=bash
# A gateway publishes OIDC discovery as the book has it, and Vault and PyJWT verify the tokens of --jwt-file.
issuer=http://127.0.0.1:8000
start_server --jwt-issuer $issuer --listen-dashboard-addr 127.0.0.1:15016 --limit jwt-svid-ttl=40s
meshstore cluster token create default/gateway --labels istio=ingressgateway >gateway.token
meshstore proxy gateway --trust-bundle credentials/ca.crt --token-file gateway.token --service-account gateway \
  --labels istio=ingressgateway --state-dir "$PWD/gateway" 2>gateway.log &
meshstore mesh apply -f - <<YAML
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 8000, name: http, protocol: HTTP}, hosts: ['*']}]}}
---
{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: dashboard},
 spec: {hosts: [dashboard.mesh.internal], resolution: STATIC, ports: [{name: http, number: 15016, protocol: HTTP}], endpoints: [{address: 127.0.0.1}]}}
---
{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: dashboard},
 spec: {host: dashboard.mesh.internal, trafficPolicy: {tls: {mode: SIMPLE, sni: localhost, caCertificates: $PWD/gateway/roots.pem}}}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: discovery},
 spec: {hosts: ['*'], gateways: [edge], http: [{route: [{destination: {host: dashboard.mesh.internal}}],
   match: [{uri: {exact: /.well-known/openid-configuration}}, {uri: {exact: /.well-known/jwks.json}}]}]}}
YAML
prints max-age=300 curl -si $issuer/.well-known/jwks.json
curl -sS -H 'Host: attacker.test' http://127.0.0.1:2379/.well-known/openid-configuration | grep -F "\"issuer\":\"$issuer\""

subject=spiffe://shop.test/ns/default/sa/web
vault auth enable jwt
vault write auth/jwt/config oidc_discovery_url=$issuer bound_issuer=$issuer jwt_supported_algs=ES256
vault write auth/jwt/role/web role_type=jwt user_claim=sub bound_audiences=vault bound_subject=$subject
is_accepted() { # TOKEN
  vault write -field=token auth/jwt/login role=web jwt="$1"
  [ "$("$PYTHON" tokens.py verify $issuer vault "$1")" = $subject ]
}
key_id() { "$PYTHON" tokens.py key_id "$1"; } # TOKEN
keys() { curl -sS $issuer/.well-known/jwks.json | grep -o '"kid"' | wc -l; }
status() { meshstore identity rotate --status -o json; }

: "The application starts with its tokens, which only its user can read"
chmod o+x .
meshstore run --service web --user nobody --jwt-file vault=tokens/vault --jwt-file 'https://a.test/?b=c=tokens/other' \
  -- sh -c 'wc -c tokens/vault tokens/other && sleep 600' >web.log 2>&1 &
prints total cat web.log
[ "$(stat -c %U:%a tokens/vault)" = nobody:600 ]
refused audience vault write auth/jwt/login role=web jwt="$(cat tokens/other)"
first=$(cat tokens/vault)
is_accepted "$first"
while [ "$(cat tokens/vault)" = "$first" ]; do sleep 0.5; done

: "The next key is published, and waits for the caches of verifiers"
meshstore identity rotate --follow 5
[[ $(keys) == 2 && $(status) == *'"prepared"'* ]]
before=$(cat tokens/vault)
is_accepted "$before"

: "Both keys are valid once the next one signs"
meshstore identity rotate --activate-now --follow 0
while [ "$(key_id "$(cat tokens/vault)")" = "$(key_id "$first")" ]; do sleep 0.5; done
is_accepted "$(cat tokens/vault)"
is_accepted "$before"
status | grep 'JWT-SVIDs until'

: "The old key goes"
# The gateway would exit if the old CA were removed before it has renewed its certificate.
until (($(grep -c 'certificate issued' gateway.log) > 1)); do sleep 0.5; done
meshstore identity rotate --remove-now --force --follow 0
prints 1 keys
is_accepted "$(cat tokens/vault)"
refused 'signing key' "$PYTHON" tokens.py verify $issuer vault "$before"
