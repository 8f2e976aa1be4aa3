#!/bin/bash
# Copies a cluster whose objects and settings all lead to one mock, and checks that no copy connects to it or changes a backup.
# It runs in an empty directory, with KONTIKI and kubectl.
set -Eeuo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/scripts/wait.sh
. "$here/../../scripts/wait.sh"
export KUBECACHEDIR=$PWD/cache GOGC=800
trap 'echo "line $LINENO: $BASH_COMMAND failed" >&2' ERR
code=0
trap 'code=$?; jobs -p | xargs -r kill; wait; chmod -R u+w .; [ $code = 0 ] || tail -n 20 ./*.log' EXIT

# serve NAME FLAG…: starts the server with the data directory NAME, and selects it.
serve() {
    export KUBECONFIG=$PWD/$1.kubeconfig
    rm -f "$KUBECONFIG"
    "$KONTIKI" server --no-agent --port 0 --peer-port 0 --bind 127.0.0.1 --advertise-address 127.0.0.1 \
        --data-dir "$1" --kubeconfig "$KUBECONFIG" "${@:2}" >>"$1.log" 2>&1 &
    eventually test -s "$KUBECONFIG"
}
stop() { kill "$1"; wait "$1"; }
field() { kubectl get "$1" -o "jsonpath={$2}" "${@:3}"; }
contents() { find backups -printf '%p %s %T@\n' | sort; find backups -type f | sort | xargs cksum; }
objects() { sed "s/MOCK/$mock/" "$here/original.yaml"; }
# fails TEXT COMMAND…: the command fails, and says this.
fails() { if "${@:2}" >said 2>&1; then echo "accepted: ${*:2}"; false; fi; has said "$1"; }
# has FILE PATTERN…: a line of the file matches each pattern.
has() { for pattern in "${@:2}"; do grep -q -- "$pattern" "$1" || { echo "no '$pattern' in:"; cat "$1"; false; }; done; }
token() { field secret/robot .data.token | base64 -d; }
url() { kubectl config view --kubeconfig "$1.kubeconfig" -o 'jsonpath={..server}'; }
# as_token CLUSTER TOKEN: names the user of a token there.
as_token() { kubectl --kubeconfig /dev/null --server "$(url "$1")" --insecure-skip-tls-verify --token "$2" auth whoami; }
checked() { kubectl create -f - <<<"{apiVersion: v1, kind: ConfigMap, metadata: {name: $1, labels: {checked: 'yes'}}}"; }

python3 -uc 'import socket
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], file=open("port", "w"), flush=True)
while True:
    server.accept()[0].close()
    print("called")' >>calls &
eventually test -s port
mock=$(cat port)

echo '== the original'
serve original --service-cidr 10.50.0.0/16
original=$!
eventually kubectl get serviceaccount default
objects | kubectl apply -f - >/dev/null 2>&1
"$KONTIKI" config set "acme=https://127.0.0.1:$mock/" "notify-url=http://127.0.0.1:$mock/" "heartbeat-url=http://127.0.0.1:$mock/" \
    encrypt-resources=widgets.example.com >/dev/null
echo '{apiVersion: example.com/v1, kind: Widget, metadata: {name: one}}' >widget.yaml
eventually kubectl create -f widget.yaml
shows Bound field pvc/data .status.phase
shows '192.0.2.*' field service/front '.status.loadBalancer.ingress[0].ip'
shows 'ey*' token
old_token=$(token) identity=$(field namespace/kube-system .metadata.uid)
"$KONTIKI" backup export-keys keys --data-dir original >/dev/null
"$KONTIKI" backup schedule "$PWD/backups" --every 10s --data-dir original >/dev/null
shows '*[0-9].json*' ls backups
stop $original
test -s calls
: >calls
before=$(contents)

echo '== a restore without --copy names what the cluster will act on'
restore=("$KONTIKI" restore --cluster --from backups --keys keys --at latest)
for flags in --dry-run ''; do
    # shellcheck disable=SC2086
    "${restore[@]}" --data-dir same $flags >report
    has report "kontiki-backup .*schedule.* $PWD/backups" 'load-balancer .*pool' acme notify-url heartbeat-url cronjobs.batch/bills \
        jobs.batch/migration pods/task services/front services/direct endpoints/database persistentvolumes/disk persistentvolumes/folder \
        k8s.io/attached k8s.io/cloud url.example.com manual.example.com alias.example.com widgets.example.com v1.remote.example.com --copy
done
"${restore[@]}" --data-dir copy --copy --dry-run -o json >report
has report '"warnings"' '"cronjobs.batch/bills in default is suspended"'
test ! -e copy

# is_confined: the selected cluster is a copy, and stays one when the manifests of the original are applied again.
is_confined() {
    test "$(field namespace/kube-system .metadata.uid)" != "$identity"
    test "$(kubectl get nodes,pv,volumeattachments,csr -o name)" = ''
    test "$(field cronjob/bills .spec.suspend) $(field job/migration .spec.suspend)" = 'true true'
    test "$(field pvc/data .spec.volumeName)$(field service/direct .spec.externalIPs)$(field service/front .status.loadBalancer.ingress)" = ''
    shows '10.50.*' field service/front .spec.clusterIP
    test "$(field endpoints/db-config .metadata.annotations.initialize 2>/dev/null)" = 7
    eventually kubectl -n kube-public get configmap kube-root-ca.crt
    fails NotFound kubectl get pod task
    fails NotFound kubectl get apiservice v1.remote.example.com
    objects | fails 'cronjobs.batch/bills is suspended' kubectl apply -f -
    has said '"load-balancer" is forbidden: this cluster is a copy' '"disk" is forbidden' '"folder" is forbidden' '"attached" is forbidden' \
        'services/direct has no externalIPs' 'endpoints/database has no addresses' 'cloud provides built-in volumes'
    cp said applied
    test "$(field cronjob/bills .spec.suspend) $(field service/front .spec.loadBalancerClass)" = 'true kontiki.local/load-balancer'
    test "$(field endpoints/database '.subsets[*]' 2>/dev/null)$(field service/direct .spec.externalIPs)" = ''
    shows '*is a copy*' field apiservice/v1.remote.example.com '.status.conditions[0].message'
    checked checked >said 2>&1
    has said 'url.example.com" was not called' 'manual.example.com" was not called' 'alias.example.com" was not called'
    fails 'is a copy' kubectl get --raw /apis/example.com/v1beta1/namespaces/default/widgets/one
    fails 'config set copy-of=' "$KONTIKI" config unset copy-of
    fails 'config set copy-of=' kubectl -n kube-system delete configmap kontiki-settings
    "$KONTIKI" config set "acme=https://127.0.0.1:$mock/" "notify-url=http://127.0.0.1:$mock/" "heartbeat-url=http://127.0.0.1:$mock/" >/dev/null
}

echo '== dev --from, as a user that is not root and cannot write the backups'
mkdir -m 777 user
chmod -R a+rX,a-w backups keys
chmod a+x .
user=(env "TMPDIR=$PWD/user")
if [ "$(id -u)" = 0 ] && setpriv --reuid 65534 true 2>/dev/null; then
    user+=(setpriv --reuid 65534 --regid 65534 --clear-groups)
elif [ "$(id -u)" = 0 ]; then
    # The root of a user namespace has no other user. In a further namespace, it has another id and no capabilities.
    user+=(unshare --map-user 65534 --map-group 65534)
fi
# dev BACKUPS FLAG…: the descriptor leads to the program also if the user cannot enter its directory.
dev() {
    export KUBECONFIG=$PWD/user/dev.kubeconfig
    "${user[@]}" /proc/self/fd/9 dev --from "$1" --kubeconfig "$KUBECONFIG" "${@:2}" 9<"$KONTIKI" >ready 2>dev.log &
    shows 'KUBECONFIG=*' cat ready
}
fails 'is encrypted' "$KONTIKI" dev --from backups --kubeconfig unused
# Only a backup of format 1 can be copied without the keys.
mkdir released && tar -xzf "$here/../backups/0.5.0.tar.gz" -C released && chmod -R a+rX released
dev released/backups
has dev.log 'secrets/\* are left out'
fails NotFound kubectl get secret first
stop $!
: >ready
dev backups --keys keys --at latest --nodes 1
simulated=$!
has dev.log 'services/front in default gets no address'
test "$(field secret/password .data.password | base64 -d)" = rope
shows Running field pod/web .status.phase
fails 'is a copy\|simulated' kubectl get --raw /api/v1/namespaces/default/pods/web/proxy/
"$KONTIKI" dev save copied >/dev/null
kubectl delete secret password >/dev/null
"$KONTIKI" dev reset copied >/dev/null
kubectl get secret password >/dev/null
kubectl delete nodes --all >/dev/null
is_confined
stop $simulated
chmod -R u+w backups

echo '== restore --cluster --copy'
"${restore[@]}" --data-dir copy --copy >report
has report 'kontiki-backup .*left out' 'pods/share .*type nfs' 'pods/speaker .*network of its host' 'pods/\* have the passwords'
has report 'services/second .*shares port 80/TCP .* default/front' 'services/shell .*gets no address' 'endpoints/database .*loses its addresses' \
    'claims/data .*starts without its data' 'claims/static .*stays Pending.*allow-in-copy' 'configmaps/kontiki-notes .*left out' 'secrets/kontiki-notes .*left out'
test "$(grep -c 'belong to the servers' report)" = 2
serve copy
is_confined
has applied '"share" is forbidden' '"speaker" is forbidden'
kubectl annotate namespace default kontiki.local/allow-in-copy=true >/dev/null
kubectl run speaker --image busybox --overrides '{"spec": {"hostNetwork": true}}' >/dev/null
kubectl delete apiservice v1.remote.example.com >/dev/null
shows '*orders no certificates*' kubectl events --for ingress/shop
fails 'is a copy' "$KONTIKI" backup schedule "$PWD/backups" --data-dir copy
fails 'is a copy' "$KONTIKI" backup create "$PWD/backups" --data-dir copy
fails 'is a copy' "$KONTIKI" backup create "$PWD/backups" --data-dir copy --no-volumes
fails 'is a copy, which sends nothing' "$KONTIKI" notify test
fails 'no backup of this cluster' "$KONTIKI" restore -n kube-system --from backups --at latest --data-dir copy
test ! -s calls
test "$(contents)" = "$before"

echo '== no credential works in the other cluster'
shows 'ey*' token
new_token=$(token)
"$KONTIKI" backup export-keys keys-of-copy --data-dir copy >/dev/null
python3 -c 'import json
old, new = (json.load(open(name)) for name in ["keys", "keys-of-copy"])
same = [name for name in old if old[name] == new[name]]
assert same == ["cluster.json", "encryptsBackups"], same'
kubectl get secrets,configmaps -A -o json >published
if grep -qF -e "$(sed -n 3p original/server/pki/ca.crt)" -e "$(printf %s "$old_token" | base64 -w 0)" published; then false; fi
kubectl -n kube-system get secret front-proxy-ca -o 'jsonpath={.data}' >proxy-of-copy
serve original
test "$(field secret/front-proxy-ca .data -n kube-system)" != "$(cat proxy-of-copy)"
for pair in "original copy $old_token" "copy original $new_token"; do
    read -r own other token <<<"$pair"
    joining=$(grep -o '[a-z0-9]\{6\}\.[a-z0-9]\{16\}$' "$own/server/agent-token")
    for credential in "$token" "$joining"; do
        as_token "$own" "$credential" >/dev/null
        fails Unauthorized as_token "$other" "$credential"
    done
    # kubectl can notice the closed connection before the alert of TLS.
    eventually fails 'Unauthorized\|must be logged in\|tls: ' kubectl --kubeconfig "$own.kubeconfig" --server "$(url "$other")" --insecure-skip-tls-verify get --raw /api/v1/namespaces
    fails 'token\|another cluster' timeout 60 "$KONTIKI" server --no-agent --port 0 --peer-port 0 --bind 127.0.0.1 --advertise-address 127.0.0.1 \
        --data-dir "joining-$own" --kubeconfig joining --join "$(url "$other")" --token-file "$own/server/join-token"
done
stop $!

echo '== without its mark, the copy calls webhooks'
export KUBECONFIG=$PWD/copy.kubeconfig
"$KONTIKI" config set copy-of= >/dev/null
eventually fails 'failed calling webhook' checked 'unmarked'
