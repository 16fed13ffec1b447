# shellcheck shell=bash disable=SC2016
# Workloads join by the identity tokens of Vault.
issuer=http://127.0.0.1:8200/v1/identity/oidc
vault write identity/oidc/config issuer=http://127.0.0.1:8200
vault write identity/oidc/key/machines allowed_client_ids='*'
role() { vault write "identity/oidc/role/$1" key=machines client_id="$2" ttl="$3" template='{"machine": {{identity.entity.metadata}}}'; }
role mesh shop.test 10m
role bank bank.test 10m
role brief shop.test 1s
vault policy write tokens - <<<'path "identity/oidc/token/*" { capabilities = ["read"] }'
vault auth enable userpass
machine() { # NAME GROUP ZONE
  vault write "auth/userpass/users/$1" password=a policies=tokens
  vault write -field=token "auth/userpass/login/$1" password=a >"$1.login"
  VAULT_TOKEN=$(cat "$1.login") vault read -field=entity_id auth/token/lookup-self >"$1.subject"
  vault write "identity/entity/id/$(cat "$1.subject")" metadata="group=$2" metadata="zone=$3"
}
machine east web east
machine west web west
machine stranger batch east
cat >token <<'SCRIPT'
#!/bin/sh
curl -fsS -H "X-Vault-Token: $(cat "${1:-east}.login")" "$VAULT_ADDR/v1/identity/oidc/token/${2:-mesh}" | grep -o 'eyJ[^"]*'
SCRIPT
chmod +x token

start_server --limit jwks-local-addresses=true,svid-ttl=60s
entry() { # CLAIMS
  meshstore mesh apply -f - <<<"{apiVersion: meshstore.io/v1, kind: RegistrationEntry, metadata: {name: machines},
    spec: {serviceAccount: web, labels: {tier: backend}, jwt: {issuer: '$issuer', claims: {$1}}}}"
}
workloads() { meshstore mesh get workloadentries | grep -c '\.web ' | grep -x "$1"; } # COUNT
joined=(meshstore run --service web --trust-bundle credentials/ca.crt)
entry '/machine/group: web'

: "Twenty workloads join with the same files"
for number in $(seq 20); do
  "${joined[@]}" --token-command ./token --labels tier=backend --port 8080 -- python3 web.py 2>"web-$number.errors" &
done
prints 20 workloads 20
"${joined[@]}" --token-command './token west' --name west --port 8080 --log-level info -- python3 web.py 2>west.log &
west=$!
prints 21 workloads 21
meshstore identity list default/web --all -o json | tr -d ' \n' >issued.log
grep -F "\"registrationEntry\":\"machines\",\"issuer\":\"$issuer\",\"subject\":\"$(cat west.subject)\"" issued.log >/dev/null

: "Other tokens are refused"
join_with() { "${joined[@]}" --token-command "$@" -- true; } # COMMAND FLAG...
refused 'its audience is not shop.test' join_with './token east bank'
refused 'its claim /machine/group' join_with './token stranger'
refused 'it has expired' join_with './token east brief && sleep 3'
refused 'not signed by a known algorithm' join_with "$PYTHON tokens.py forge $issuer none $(./token)"
refused 'its algorithm is not' join_with "$PYTHON tokens.py forge $issuer HS256 $(./token)"
refused 'names its issuer' join_with ./token --service-account bank
refused 'spec.labels of the RegistrationEntry' join_with ./token --labels tier=gold

: "A flood from unknown issuers causes no fetch, and does not use up the limit of its address"
python3 -u -m http.server 9999 --bind 127.0.0.1 >fetches.log 2>&1 &
prints Serving cat fetches.log
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /dev/null -subj /CN=a \
  -addext subjectAltName=URI:spiffe://shop.test/ns/default/sa/web -out csr
$PYTHON tokens.py flood csr 3000 >requests
curl -s --parallel --config requests >responses &
flood=$!
prints issuer grep -m 1 grpc-message responses
join_with ./token
wait $flood
join_with ./token
[[ $(grep -c 'grpc-message.*issuer' responses) -gt 1000 && $(wc -l <fetches.log) == 1 ]]

: "A workload outlives two certificates"
until [[ $(grep -c 'certificate issued' west.log) -ge 4 ]]; do sleep 1; done
call() { meshstore run --service shop -- curl -sS "http://$1:8080/"; }
prints 'called by shop' call west.web

: "A narrowed entry revokes only what it would now refuse, and a deleted one revokes the rest"
entry "/machine/group: web, sub: $(cat east.subject)"
wait $west || true
grep revoked west.log
prints 20 workloads 20
refused 'its claim sub' join_with './token west'
prints 'called by shop' call web
refused '' grep revoked web-*.errors
meshstore mesh delete registrationentry machines
prints 0 workloads 0
for number in $(seq 20); do prints revoked cat "web-$number.errors"; done
