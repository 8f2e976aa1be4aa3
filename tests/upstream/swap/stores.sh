#!/bin/bash
# Objects with every field of every kind go from upstream's etcd into Kontiki, and from there into a running etcd that requires
# certificates. No controllers run, so the objects must stay the same.
set -Eeuo pipefail
# shellcheck disable=SC1091
. tests/upstream/swap/parts.sh
mkdir "$HOME/cell" && cd "$HOME/cell"
trap 'echo "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND failed"' ERR
trap '[ $? = 0 ] || tail -n 8 ./[ek]*.log | cut -c 1-300' EXIT
ETCD=https://$ADDRESS:2379

start_new_etcd() {
    rm -r /var/lib/etcd
    start etcd "$UPSTREAM/etcd" --data-dir /var/lib/etcd --listen-client-urls "$ETCD" --advertise-client-urls "$ETCD" \
        --cert-file api.crt --key-file api.key --client-cert-auth --trusted-ca-file ca.crt "$@"
    shows '*"true"*' curl -sS -m 5 --noproxy '*' "${keys[@]}" "$ETCD/health"
}

# refused CODE CAUSE FLAG…: an export fails, and leaves no folder.
refused() {
    local output code=0
    output=$("$KONTIKI" export etcd refused --endpoint "$ETCD" "${@:3}" 2>&1) || code=$?
    [[ $code = "$1" && $output = *"$2"* && $(echo refused*) = 'refused*' ]] || { echo "exit code $code: $output"; false; }
}

API_FLAGS=(--allow-privileged) CHANGING=nodes
start_api
head -c 900000 /dev/urandom >large
shows '*created' kubectl create secret generic large --from-file large
# Some of the objects share a name, and an earlier release does not know all of them.
bases=$REPOSITORY/tests/upstream/fields/bases
kubectl create --validate=false -f "$bases/setup.yaml" -f "$bases" >created 2>not-created || true
[ "$(wc -l <created)" -ge 60 ]
# The node has pod ranges that this cluster lacks, which an import refuses.
kubectl delete nodes --all >/dev/null
# An import removes the reference to an owner that does not exist, and must keep this one.
owner=$(kubectl -n fields get deployments -o 'jsonpath={.items[0].metadata.name} {.items[0].metadata.uid}')
kubectl -n fields patch configmap config --type json -p "[{op: replace, path: /metadata/ownerReferences/0/name, value: '${owner% *}'},
    {op: replace, path: /metadata/ownerReferences/0/uid, value: '${owner#* }'}]" >/dev/null
objects before.json
stop_upstream_api

mkdir pki && cp ca.crt ca.key pki && cp accounts.key pki/sa.key
"$KONTIKI" -q import /var/lib/etcd/member/snap/db --pki pki --accept-losses -o json >report.json
python3 -c 'import json, sys
sys.exit([one for one in json.load(sys.stdin)["findings"] if one["level"] == "loss" and one["topic"] != "volumes"] or 0)' <report.json
start kontiki-server "$KONTIKI" server --no-agent --no-controllers
shows ok kubectl get --raw /readyz
objects imported.json
same before.json imported.json
stop kontiki-server

keys=(--cacert ca.crt --cert admin.crt --key admin.key)
refused 9 'Connection refused' "${keys[@]}"
start_new_etcd --max-request-bytes 700000
refused 2 'needs --cacert'
refused 9 'invalid peer certificate' --cacert admin.crt
refused 9 'cannot count the keys' --cacert ca.crt
refused 9 'cannot write /registry/secrets/default/large' "${keys[@]}"
refused 7 'an export that has not finished' "${keys[@]}"
stop etcd
start_new_etcd
"$KONTIKI" export etcd out --endpoint "$ETCD" "${keys[@]}" >/dev/null
refused 7 'never replaces data' "${keys[@]}"
start_kube_apiserver --etcd-servers "$ETCD" --etcd-cafile ca.crt --etcd-certfile api.crt --etcd-keyfile api.key
shows ok kubectl get --raw /readyz
objects exported.json
same before.json exported.json --new-revisions
