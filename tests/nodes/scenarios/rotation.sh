#!/bin/bash
# The authorities and the key that signs tokens are replaced on three servers and a worker node, of which some miss steps.

server=$(kubectl config view -o 'jsonpath={.clusters[0].cluster.server}')
ca() { "$KONTIKI" cert rotate-ca --name "${FOLDER##*/}" "$@"; }
key() { "$KONTIKI" cert rotate-token-key --name "${FOLDER##*/}" "$@"; }
count() { "$@" | grep -c 'BEGIN CERTIFICATE'; }
in_pod() { kubectl exec client -- cat "/var/run/secrets/kubernetes.io/serviceaccount/$1"; }
kept() { field secret/kept ".data.$1" | base64 -d; }
# bundles: prints the number of authorities in each object that publishes them.
bundles() {
    count field configmap/kube-root-ca.crt '.data.ca\.crt'
    count kept 'ca\.crt'
    for entry in client-ca-file requestheader-client-ca-file; do
        count kubectl -n kube-system get configmap extension-apiserver-authentication -o "jsonpath={.data.$entry}"
    done
    count cat agent-0/agent/ca.crt
}
# bearer TOKEN: prints the status of a request of a client that has only ever known the first authority.
bearer() { curl -sS --noproxy '*' -o /dev/null -w '%{http_code}' --cacert first/ca.crt -H "Authorization: Bearer $1" "$server/api"; }
published() { kubectl get --raw /openid/v1/jwks | grep -o '"kty":"RSA"' | wc -l; }
# joins TOKEN: prints the status with which a server answers a server that asks for the keys.
joins() { curl -sS --noproxy '*' -o /dev/null -w '%{http_code}' --cacert first/ca.crt -X POST -H "Authorization: Bearer $1" "$server/kontiki/v1/join"; }

pod client '' 'nodeName: agent-0'
apply v1 Secret 'kept, annotations: {kubernetes.io/service-account.name: default}' 'type: kubernetes.io/service-account-token'
runs client
mkdir first
cp "$KUBECONFIG" server-0/server/join-token server-0/server/pki/{ca.crt,peer-ca.key,service-account.key} first/
kubectl -n kube-system get secret front-proxy-ca -o 'jsonpath={.data}' >first/front-proxy
invitation=$(admin token create --role server 2>/dev/null | grep -o 'KT1[0-9a-f.]*' | sed -n 1p)
admin backup export-keys "$FOLDER/first/keys" >/dev/null

# Nothing signs before all servers trust it.
cluster kill server-2
admin_on server-1 cert rotate-ca >/dev/null 2>&1 &
shows '*old, signs*new, trusted*172.30.0.3*has not taken the last step*' ca --status
shows '*old CA still signs*' ends 7 ca --finish
shows '2?2?2?2?2' bundles
shows '*no rotation is in progress*' ca --abort
shows '1?1?1?1?1' bundles
cmp first/ca.crt server-0/server/pki/ca.crt
cluster restart server-2
# The command has ended with the abort, or has given the server up before.
wait $! || [ $? = 7 ]

# The worker node misses the first two steps, and a server misses the second one.
cluster kill agent-0
shows '*old, signs*new, trusted*' ends 0 ca --trust-only
kubectl -n kube-system get configmap kontiki-signing-keys -o 'jsonpath={.data.state}' >first/state
cluster kill server-2
admin_on server-1 cert rotate-ca >/dev/null 2>&1 &
shows '*new, signs*old, trusted*' ca --status
shows '*server server-2 at*--force does not apply*' ends 7 ca --finish --force
shows '*cannot be aborted*' ends 7 ca --abort
cluster restart server-2
wait $! || [ $? = 7 ]
shows '*new, signs*' ends 0 ca
kubectl --kubeconfig first/kubeconfig get pod client >/dev/null
shows '*node agent-0: *user kubernetes-admin at *' ends 7 ca --finish
cluster restart agent-0
shows 'waits' kubectl logs client
shows '2?2?2?2?2' bundles

# A connection of the old authority ends with it.
kubectl --kubeconfig first/kubeconfig get pods --watch >watched 2>&1 &
shows '*client*' cat watched
# The open watch counts as a sign of the old certificate at intervals, until a later request has the new one.
finishes() { kubectl get pods >/dev/null && ends 0 ca --finish; }
shows '*only this CA is trusted*' finishes
shows '' jobs -r
shows '*@(unknown certificate authority|tls:|logged in|Unable to connect)*' ends 1 kubectl --kubeconfig first/kubeconfig get pods
shows '1?1?1?1?1' bundles
shows 'waits' kubectl logs client
for host in server-0 server-1 server-2; do
    for file in ca.crt peer-ca.key; do
        [ "$(cat "first/$file")" != "$(cat "$host/server/pki/$file")" ]
        cmp "server-0/server/pki/$file" "$host/server/pki/$file"
    done
done
[ "$(kubectl -n kube-system get secret front-proxy-ca -o 'jsonpath={.data}')" != "$(cat first/front-proxy)" ]

# Tokens for joining that name the first authority stay valid.
[ "$(cut -d . -f 2 first/join-token)" != "$(cut -d . -f 2 server-1/server/join-token)" ]
admin member list --token-file "$FOLDER/first/join-token" >/dev/null
[ "$(joins "$invitation")" = 200 ]

# An earlier state in the ConfigMap does not bring the old authority back.
kubectl -n kube-system patch configmap kontiki-signing-keys -p "data: {state: '$(cat first/state)'}" >/dev/null
shows "!($(cat first/state))" kubectl -n kube-system get configmap kontiki-signing-keys -o 'jsonpath={.data.state}'
shows '*no rotation is in progress*' ca --status

# The key that signs tokens.
requested=$(kubectl create token default) stored=$(kept token) mounted=$(in_pod token)
# These are the beginnings of headers with the algorithms RS256 and ES256.
[[ $requested == eyJhbGciOiJSUzI1NiIs* && $mounted == eyJhbGciOiJFUzI1NiIs* ]]
shows '*old, signs*new, trusted*' ends 0 key --trust-only
[ "$(published)" = 2 ]
cmp first/service-account.key server-0/server/pki/service-account.key
shows '*new, signs*old, trusted*' ends 0 key
for token in "$requested" "$stored" "$mounted"; do [ "$(bearer "$token")" = 200 ]; done
shows '*secret default/kept: *pod default/client: *service account default/default: *' ends 7 key --finish
kubectl patch secret -n default kept -p 'data: {token: null}' >/dev/null
shows 'ey*' kept token
[ "$(bearer "$(kubectl create token default)")" = 200 ]
shows '!(*secret default/kept*|*service account default/default:*)' key --status
shows '*only this key is trusted*' ends 0 key --finish --force
[ "$(published)" = 1 ]
[ "$(bearer "$(kept token)")" = 200 ]

# A Secret that comes back with a token of the old key gets a new one.
kubectl patch secret kept -p "stringData: {token: $stored}" >/dev/null
shows "!($stored)" kept token
[ "$(bearer "$(kept token)")" = 200 ]

# A backup from after the rotations brings the new keys into a cluster that is restored with the export from before them.
admin backup create "$FOLDER/backups" >/dev/null
cp "$KUBECONFIG" last.kubeconfig
token=$(kubectl create token default)
for host in server-0 server-1 server-2; do cluster kill $host; done
rm -r server-0/server
"$KONTIKI" restore --cluster --from backups --keys first/keys --at latest --data-dir server-0 >/dev/null
cluster restart server-0
shows '200' bearer "$token"
[ "$(bearer "$requested")" = 401 ]
shows '*kept*' kubectl --kubeconfig last.kubeconfig get secrets
shows 'waits' kubectl logs client

# A server that joins gets all generations.
rm -r server-1/server
cluster restart server-1
for file in succession.json ca.key service-account.key; do cmp "server-0/server/pki/$file" "server-1/server/pki/$file"; done
