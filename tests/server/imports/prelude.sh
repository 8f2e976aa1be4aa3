#!/bin/bash
# Functions for the tests of the import's report, whose texts are in ops/migrate/src/import/entries.rs. covered.py demands for
# each sentence a line that begins with `promise` or `of_source` and quotes words of it, and for each command a line that begins
# with `follow`. The steps after such a line show that the sentence is true.
set -Eeuo pipefail
# shellcheck source=tests/scripts/wait.sh
. "$REPOSITORY/tests/scripts/wait.sh"
trap 'echo "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND failed" >&2' ERR

kontiki() { "$KONTIKI" "$@"; }
datastore() { python3 -BS "$REPOSITORY/tests/server/imports/datastore.py" "$@"; }
field() { kubectl get "$1" -o "jsonpath={$2}" "${@:3}"; }

# imports ARGUMENT…: runs the import, and writes the file `report` with a line for each finding, setting and resource.
imports() {
    kontiki -q import "$@" -o json >report.json
    python3 -BS -c 'import json
report = json.load(open("report.json"))
for finding in report["findings"]:
    print(finding["id"], finding["level"], finding["text"], " ".join(finding["objects"]), sep="\t")
for name, value in (report["cluster"] | report["settings"] | report["resources"]).items():
    print(f"{name}={value}")
print("flags=" + " ".join(report["serverFlags"]))' >report
}
checks() { imports state.db --check --accept-losses "$@"; }

# has LINE…: the report has these lines. `lacks TEXT…`: it contains none of these texts.
has() { for line; do grep -qxF -- "$line" report || { cat report && echo "the report lacks $line" && false; } >&2; done; }
lacks() { for text; do if grep -F -- "$text" report >&2; then false; fi; done; }

# promise ID WORDS [TEXT…]: a finding of this kind contains the words and the texts.
promise() {
    local lines text
    lines=$(grep "^$1"$'\t' report) || true
    for text in "${@:2}"; do lines=$(grep -F -- "$text" <<<"$lines") || true; done
    [ -n "$lines" ] || { cat report && echo "the report lacks $*" && false; } >&2
}

# of_source ID WORDS: the same for a sentence about a program of the source that no test can run.
of_source() { promise "$@"; }

# follow ID [WORD=VALUE…]: runs the command of a finding, with values for its placeholders.
follow() {
    local command pair
    command=$(grep -m 1 "^$1"$'\t' report | cut -s -d '`' -f 2)
    for pair in "${@:2}"; do command=${command//"${pair%%=*}"/"${pair#*=}"}; done
    eval "${command:?}" >/dev/null
}

# next ARGUMENT…: imports, and sets NEXT to the arguments of the command that the import prints for the server.
next() {
    imports "$@" --check
    kontiki -q import "$@" >printed
    eval "NEXT=($(sed -n 's/^next: .*: kontiki //p' printed))"
}

# workload KIND NAME [FIELDS OF THE POD] [FIELDS OF THE CONTAINER]: a line for `datastore` with an add-on that only waits.
workload() {
    local labels='{"k8s-app": "'$2'"}' waits='"command": ["sleep", "9999"]'
    echo "${1,,}s kube-system/$2 apps/v1 $1" '{"metadata": {"generation": 1}, "spec": {"selector": {"matchLabels": '"$labels"'},' \
        '"template": {"metadata": {"labels": '"$labels"'}, "spec": {'"${3:+$3,}"' "terminationGracePeriodSeconds": 0,' \
        '"containers": [{"name": "main", "image": "busybox:1.36", '"${4:-$waits}"'}]}}}}'
}

# service NAMESPACE/NAME LAST_BYTE PORT [METADATA] [SPEC] [STATUS]: the same for a Service. `balancer` has an address of ServiceLB.
service() {
    echo "services/specs $1 v1 Service" '{"metadata": {'"${4:-}"'}, "spec": {'"${5:+$5,}"' "clusterIP": "10.43.0.'"$2"'",' \
        '"ipFamilies": ["IPv4"], "ports": [{"port": '"$3"', "targetPort": 80}]}, "status": {'"${6:-}"'}}'
}
balancer() {
    service "$1" "$2" "$3" '"finalizers": ["service.kubernetes.io/load-balancer-cleanup"]'"${4:+, $4}" \
        '"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false'"${5:+, $5}" '"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}'
}

# definition PLURAL GROUP KIND [SERVED] [SCHEMA] [SPEC]: the same for an established CustomResourceDefinition with the version v1.
definition() {
    local names='{"plural": "'$1'", "singular": "'${3,,}'", "kind": "'$3'", "listKind": "'$3'List"}'
    local open='"x-kubernetes-preserve-unknown-fields": true'
    echo "apiextensions.k8s.io/customresourcedefinitions $1.$2 apiextensions.k8s.io/v1 CustomResourceDefinition" \
        '{"spec": {'"${6:+$6,}"' "group": "'"$2"'", "scope": "Namespaced", "names": '"$names"', "versions": [{"name": "v1",' \
        '"served": '"${4:-true}"', "storage": true, "schema": {"openAPIV3Schema": {"type": "object", '"${5:-$open}"'}}}]},' \
        '"status": {"acceptedNames": '"$names"', "storedVersions": ["v1"],' \
        '"conditions": [{"type": "NamesAccepted", "status": "True"}, {"type": "Established", "status": "True"}]}}'
}

# keys_of_k3s: the folder tls. The users `old` and `stranger` are administrators of the CAs client-ca and other-ca.
keys_of_k3s() {
    local name
    mkdir tls
    for name in server-ca client-ca other-ca; do
        openssl ecparam -name prime256v1 -genkey -noout -out tls/$name.key
        openssl req -x509 -key tls/$name.key -subj /CN=k3s-$name@1 -out tls/$name.crt
    done
    for name in old:client-ca stranger:other-ca; do
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "${name%:*}.key" -out "${name%:*}.crt" \
            -CA "tls/${name#*:}.crt" -CAkey "tls/${name#*:}.key" -subj "/O=system:masters/CN=${name%:*}" \
            -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth 2>/dev/null
    done
    openssl genrsa -traditional -out tls/service.key 2048 2>/dev/null
}

# answer ARGUMENT…: the status of a request to /api of SERVER, which must have a certificate of the old CA.
answer() { curl -s -o /dev/null -w '%{http_code}' --noproxy '*' --cacert tls/server-ca.crt "$@" "$SERVER/api" || true; }

# token KEY ISSUER: a header with a token that the source has issued for the account `default`.
token() {
    local claims signed
    claims='{"iss": "'$2'", "aud": ["k3s"], "sub": "system:serviceaccount:default:default", "iat": 1700000000, "exp": 4000000000,
        "kubernetes.io": {"namespace": "default", "serviceaccount": {"name": "default", "uid": "uid-ServiceAccount-default"}}}'
    signed=$(printf '{"alg":"RS256"}' | base64url).$(printf %s "$claims" | base64url)
    echo "Authorization: Bearer $signed.$(printf %s "$signed" | openssl dgst -sha256 -sign "$1" | base64url)"
}
base64url() { base64 -w0 | tr '+/' '-_' | tr -d =; }
