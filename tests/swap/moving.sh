#!/bin/bash
# A cluster of upstream's programs runs workloads under traffic. It is imported, and then exported again, while its kubelet and its
# proxy keep running. No container may restart, no request to a Service may fail, and the objects must stay the same.
set -Eeuo pipefail
# shellcheck disable=SC1091
. tests/swap/parts.sh
mkdir "$HOME/cell" && cd "$HOME/cell"
trap 'echo "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND failed"' ERR
trap '[ $? = 0 ] || { timeout 10 kubectl get nodes,pods -o wide; tail -n 12 ./[ek]*.log | cut -c 1-300; }' EXIT

# stop NAME…: ends programs regularly.
stop() {
    for name; do
        kill "$(cat "$name.pid")"
        wait "$(cat "$name.pid")" || true
        rm "$name.pid"
    done
}

# The containers of the runtime and the pods of the API.
running() {
    ctr -n k8s.io tasks list | sort
    kubectl get pods -o 'jsonpath={range .items[*]}{.metadata.uid} {..containerID} {..restartCount} {.metadata.deletionTimestamp}{"\n"}{end}'
}

# objects FILE: every object that can be listed, apart from those that a control plane keeps writing.
objects() {
    local changing='events|leases|componentstatuses|endpoints|endpointslices|nodes|apiservices|flowschemas|prioritylevelconfigurations'
    [ -s kinds ] || kubectl api-resources --verbs list -o name | grep -Ev "^($changing)(\.|$)" | paste -sd, >kinds
    kubectl get "$(cat kinds)" -A -o json --show-managed-fields >"$1"
}

# same BEFORE AFTER: a new control plane adds objects, and completes its own roles.
same() {
    python3 - "$@" <<'END'
import difflib, json, sys
before, after = ({(item['kind'], item['metadata'].get('namespace'), item['metadata']['name']): item
                  for item in json.load(open(path))['items']} for path in sys.argv[1:])
def is_of_control_plane(key, item):
    return ('kubernetes.io/bootstrapping' in item['metadata'].get('labels', {})
            or key[1] == 'kube-system' and key[2].startswith(('extension-apiserver-authentication', 'kontiki-', 'bootstrap-token-', 'front-proxy-ca')))
# Only the controllers of 1.35 and later write this field, and UPSTREAM may have an earlier release.
for key in before.keys() & after.keys():
    if 'terminatingReplicas' in after[key].get('status', {}).keys() ^ before[key].get('status', {}).keys():
        for item in before[key], after[key]:
            item['status'].pop('terminatingReplicas', None)
            metadata = item['metadata']
            del metadata['resourceVersion']
            metadata['managedFields'] = [entry for entry in metadata['managedFields'] if entry.get('subresource') != 'status']
compared = {key: item for key, item in before.items() if not is_of_control_plane(key, item)}
lines = lambda item: json.dumps(item, indent=1, sort_keys=True).splitlines()
different = [key for key, item in compared.items() if after.get(key) != item]
for key in different:
    print(key, *list(difflib.unified_diff(lines(before[key]), lines(after.get(key)), lineterm=''))[:40], sep='\n')
print(len(compared) - len(different), 'of', len(compared), 'objects are equal')
sys.exit(bool(different) or len(compared) < 50)
END
}

# unchanged NAME: compares with the state before the move, when the controllers and the kubelet have worked with the new server.
unchanged() {
    kubectl run "$1" --image busybox:1.36 -n kube-public --restart Never -- true >/dev/null
    shows Succeeded kubectl get pod "$1" -n kube-public -o 'jsonpath={.status.phase}'
    kubectl delete pod "$1" -n kube-public >/dev/null
    shows "$(cat containers)" running
    objects "$1.json"
    same before.json "$1.json"
    shows '*denied the request: too many*' kubectl patch cart mine --type merge -p '{"spec": {"items": 9}}'
    [ "$(kubectl --kubeconfig token.conf auth whoami -o 'jsonpath={..username}')" = system:serviceaccount:default:default ]
}

# roll VERSION: a rollout of each kind of workload completes. Its pods end too fast for the proxy, so the traffic pauses.
roll() {
    [ "$(sort -u answers)" = 'hello from kontiki' ]
    echo "$(wc -l <answers) requests to the Service, and none failed"
    stop traffic
    "$HELM" upgrade shop chart --set "version=$1" >/dev/null
    [ "$(kubectl get configmap shop -o 'jsonpath={.data.version}')" = "$1" ]
    for workload in deployment/web statefulset/db daemonset/agent; do kubectl set env "$workload" "VERSION=$1" >/dev/null; done
    for workload in deployment/web statefulset/db daemonset/agent; do kubectl rollout status --timeout 120s "$workload" >/dev/null; done
    settle
    [ "$(wc -l </var/lib/db/starts)" = "$1" ]
}

# settle: waits for the workloads, starts the traffic, and notes the state.
settle() {
    shows 6 sh -c 'kubectl get pods --no-headers | wc -l'
    kubectl wait pods --all --for condition=Ready --timeout 120s >/dev/null
    for workload in deployment/web statefulset/db daemonset/agent; do kubectl rollout status --timeout 120s "$workload" >/dev/null; done
    local url
    url="http://$NODE:$(kubectl get service web -o 'jsonpath={.spec.ports[0].nodePort}')"
    shows 'hello from kontiki' curl -sS -m 3 --noproxy '*' "$url"
    : >answers
    start traffic sh -c "while sleep 0.2; do curl -sS -m 10 --noproxy '*' $url >>answers 2>&1; done"
    running >containers
    objects before.json
}

# away COMMAND…: runs the move, and prints how long the API did not answer.
away() {
    local began=${EPOCHREALTIME/./}
    "$@"
    shows ok kubectl get --raw /readyz
    echo "$1: the API was away for $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
}

move_in() {
    # An API server waits a minute for its watches when it is asked to end.
    kill -9 "$(cat kube-apiserver.pid)" && rm kube-apiserver.pid
    stop etcd
    "$KONTIKI" -q import /var/lib/etcd/member/snap/db "${import[@]}" --encryption-config encryption.yaml >/dev/null
    start kontiki-server "$KONTIKI" server --no-agent
}

move_out() {
    stop kontiki-server
    "$KONTIKI" export etcd out --encryption-config encryption.yaml >/dev/null
    rm -r /var/lib/etcd
    # etcd founds a new cluster with a database that it finds, so the folder of upstream's programs needs no etcdutl.
    mkdir -p /var/lib/etcd/member/snap
    head -c -32 out/snapshot.db >/var/lib/etcd/member/snap/db
    start_upstream_api
}

# A webhook that refuses every update of a Cart.
start_webhook() {
    issue webhook /CN=webhook
    start webhook python3 -c '
import http.server, json, ssl
class Refusal(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": False, "status": {"message": "too many"}}
        body = json.dumps(review).encode()
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
server, tls = http.server.HTTPServer(("", 8443), Refusal), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("webhook.crt", "webhook.key")
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()'
    echo "# YAML, which is not JSON.
        {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: carts},
        webhooks: [{name: carts.example.com, admissionReviewVersions: [v1], sideEffects: None,
            clientConfig: {url: 'https://$ADDRESS:8443', caBundle: '$(base64 -w0 ca.crt)'},
            rules: [{apiGroups: [example.com], apiVersions: [v1], resources: [carts], operations: [UPDATE]}]}]}" |
        kubectl create -f - >/dev/null
}

install_chart() {
    mkdir -p chart/templates
    printf 'apiVersion: v2\nname: shop\nversion: 1.0.0\n' >chart/Chart.yaml
    printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shop}\ndata: {version: "{{ .Values.version }}"}\n' >chart/templates/map.yaml
    chmod 600 admin.conf
    "$HELM" install shop chart --set version=1 >/dev/null
}

key=$(head -c 32 /dev/urandom | base64)
provider() { echo "{resources: [$1], providers: [{$2: {keys: [{name: a, secret: '$key'}]}}]}"; }
echo "# YAML, which is not JSON.
    {apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration,
    resources: [$(provider secrets aescbc), $(provider configmaps secretbox), $(provider carts.example.com aesgcm)]}" >encryption.yaml
API_FLAGS=(--encryption-provider-config encryption.yaml)
sysctl -qw net.ipv4.ip_forward=1
ip address replace "$NODE/24" dev eth0
start_runtime
start_api
start_controllers controllers
start_scheduler
start_agent
start_proxy
shows '*default*' kubectl get serviceaccount default -o name
kubectl apply -f "$REPOSITORY/examples/web/app.yaml" -f "$REPOSITORY/tests/swap/moving.yaml" >/dev/null
echo '{"apiVersion": "example.com/v1", "kind": "Cart", "metadata": {"name": "mine"}, "spec": {"items": 3}}' >cart.json
shows '*created' kubectl create -f cart.json
start_webhook
install_chart
kubeconfig token "token: '$(kubectl create token default)'"
mkdir pki && cp ca.crt ca.key pki && cp accounts.key pki/sa.key
import=(--pki pki --set "service-account-issuer=$SERVER")
settle

"$KONTIKI" -q import --kubeconfig admin.conf --pki pki --check >/dev/null
stop kube-controller-manager kube-scheduler
away move_in
unchanged imported
roll 2

away move_out
start_controllers controllers
start_scheduler
unchanged exported
roll 3
