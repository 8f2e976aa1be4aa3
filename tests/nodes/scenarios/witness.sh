#!/bin/bash
# Two servers get a witness. It has none of their keys and no rights at the API, keeps a write that only a lost server had, and
# takes part in rotations.

server=$(kubectl config view -o 'jsonpath={.clusters[0].cluster.server}')
k() { "$KONTIKI" "$@" --name "${FOLDER##*/}"; }
# status_on HOST: prints what the server of a host says about the members, and the findings about them.
status_on() { admin_on "$1" status 2>&1 | grep -E '^Servers| (witness|leader|voter) +(un)?reachable|TwoVoters|witness-' || true; }
# answers TOKEN METHOD PATH: prints the status of a request to a page of a server.
answers() { curl -sS --noproxy '*' -o /dev/null -w '%{http_code}' --cacert server-0/server/pki/ca.crt -X "$2" -H "Authorization: Bearer $1" "$server/kontiki/v1/$3"; }
authorities() { grep -c 'BEGIN CERTIFICATE' witness-0/witness/pki/peer-ca.crt; }
# keyless: fails if a file of the witness contains a key or a token of a server, or the value of a Secret.
keyless() { python3 "$HERE/programs/search_keys.py" server-0/server witness-0 public-marker secret-marker; }

shows '*2 voting, 0 may fail*TwoVoters*less available than one*' status_on server-0
shows '*local node add --role witness*' k status
cluster node add --role witness
kubectl create configmap public --from-literal value=public-marker >/dev/null
kubectl create secret generic private --from-literal value=secret-marker >/dev/null
for host in server-0 server-1; do
    shows '*2 voting and a witness, 1 may fail*172.30.0.21:6444 *witness *reachable*witness-0*' status_on $host
    shows '!(*TwoVoters*|*not checked*)' status_on $host
done
shows '172.30.0.1 172.30.0.2' field endpointslice/kubernetes '.endpoints[*].addresses[0]'
shows 'node/server-0?node/server-1' kubectl get nodes -o name
[ ! -e witness-0/containerd.sock ]
eventually keyless
shows '*1  witness witness-0*2  server*3  server*' k upgrade plan

# A token opens only the page of its role, and the certificate of the witness opens nothing at the API.
token=$(k token create --role witness 2>/dev/null)
for page in 'POST join' 'POST keys' 'POST backups' 'POST token-draft' 'GET members' 'GET status'; do
    # shellcheck disable=SC2086
    [ "$(answers "$token" $page)" = 401 ]
done
key=$(openssl pkey -pubout -in witness-0/witness/pki/peer.pem | basenc --base64url -w0 | tr -d =)
[ "$(answers "$(cat server-0/server/join-token)" POST "witness?$key")" = 401 ]
[ "$(answers "$token" POST 'witness?wrong')" = 400 ]
[ "$(answers "$token" POST "witness?$key")" = 200 ]
# A witness whose answer was lost asks again, which is no second use.
[ "$(answers "$token" POST "witness?$key")" = 200 ]
other=$(openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 | openssl pkey -pubout | basenc --base64url -w0 | tr -d =)
[ "$(answers "$token" POST "witness?$other")" = 401 ]
shows '*not one for witnesses*all keys*' ends 2 "$KONTIKI" witness --data-dir unused --join "$server" --token-file server-0/server/join-token
as_witness=(--kubeconfig /dev/null --server "$server" --certificate-authority server-0/server/pki/ca.crt
    --client-certificate witness-0/witness/pki/peer.pem --client-key witness-0/witness/pki/peer.pem)
shows '*@(unknown certificate authority|logged in|credentials|system:anonymous)*' ends 1 kubectl "${as_witness[@]}" get --raw /api/v1/secrets

# Only the witness and server-0 have the write. server-1 gets it from the witness, and then runs the controllers.
cluster kill server-1
eventually kubectl create secret generic late --from-literal value=late
cluster kill server-0
cluster restart server-1
shows 'bGF0ZQ==' field secret/late .data.value
kubectl create namespace later >/dev/null
eventually kubectl -n later get serviceaccount default
shows '*2 voting and a witness, 0 may fail*172.30.0.2:6444 *leader*' status_on server-1
shows '*no other voting server*' ends 7 admin_on server-1 member transfer-leader
cluster restart server-0

# Only a rotation of the authorities waits for the witness.
cluster kill witness-0
shows '*witness witness-0 (172.30.0.21:6444) is unreachable*' status_on server-0
admin secrets rotate-key >/dev/null
shows '*these keys are still needed*' ends 7 admin secrets prune-keys
admin cert rotate-token-key >/dev/null
admin cert rotate-ca >rotation.log 2>&1 &
shows '*new, trusted*witness*172.30.0.21*has not taken the last step*' admin cert rotate-ca --status
cluster restart witness-0
# The command has ended, or has given the witness up before.
wait $! || shows '*the rotation has stopped*' cat rotation.log
eventually admin cert rotate-ca
[ "$(authorities)" = 2 ]
eventually admin cert rotate-ca --finish --force
cmp witness-0/witness/pki/peer-ca.crt server-0/server/pki/peer-ca.crt
openssl verify -CAfile server-0/server/pki/peer-ca.crt witness-0/witness/pki/peer.pem >/dev/null
keyless

# With new connections, the witness and one server are a majority.
cluster restart witness-0
cluster kill server-1
eventually kubectl create configmap rotated
shows '*no quorum*' ends 7 admin member remove server-0
cluster restart server-1

# The leader renews the certificate on request.
cp witness-0/witness/pki/peer.pem before.pem
shows '*kontiki-witness:*peer*ok*' "$KONTIKI" cert rotate --data-dir witness-0
if cmp -s witness-0/witness/pki/peer.pem before.pem; then false; fi

# A witness is replaced like a server, and never takes the place of one.
cluster node add --role witness
shows '*a witness cannot replace a server*' ends 2 k member replace server-1 --with witness-1
# fetches: prints why a server refuses the certificate of witness-0 a snapshot.
fetches() {
    local own=witness-0/witness/pki
    python3 "$HERE/programs/fetch_request.py" "$(openssl x509 -in $own/peer.pem -noout -subject | grep -o '[0-9]*$')" |
        outside curl -sS --noproxy '*' --http2 --resolve peer.kontiki:6444:172.30.0.1 --cacert $own/peer-ca.crt --cert $own/peer.pem \
            -H 'content-type: application/grpc' --data-binary @- -D - https://peer.kontiki:6444/kontiki.peer.v1.Peer/FetchSnapshot
}
shows '*grpc-message: *elsewhere*' fetches
shows 'removed witness witness-0 at*2 voting servers and a witness remain, of which 1 may fail' k member replace witness-0 --with witness-1
shows '*witness * was removed from the cluster*' cat witness-0/kontiki.log
shows '*grpc-message: *was%20removed*' fetches
cluster node remove witness-0
cluster node remove witness-1
shows '*2 voting, 0 may fail*TwoVoters*' status_on server-1
