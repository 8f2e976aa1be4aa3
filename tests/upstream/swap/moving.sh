#!/bin/bash
# A cluster of upstream's programs with two nodes runs workloads under traffic. It is imported, and then exported again, while its
# kubelets and proxies keep running. No container may restart, no request to a Service may fail, and the objects must stay the same.
# After a second import, Kontiki's agent replaces the node of worker.sh.
set -Eeuo pipefail
exec 3>"$SHARED/commands" 4<"$SHARED/answers"
# shellcheck disable=SC1091
. tests/upstream/swap/parts.sh
mkdir "$HOME/cell" && cd "$HOME/cell"
trap 'echo "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND failed"' ERR
trap '[ $? = 0 ] || { set +e; timeout 10 kubectl get nodes,pods -A -o wide; tail -n 12 ./[ek]*.log | cut -c 1-300; }' EXIT
WORKER=10.0.0.13 PAGE='hello from kontiki' WORKLOADS=(deployment/web statefulset/db daemonset/agent)
DATA=/opt/local-path-provisioner/pvc-1_default_data-db-0

on_worker() { echo "$1" >&3 && read -r <&4; }
field() { kubectl get "$1" -o "jsonpath={$2}" "${@:3}"; }
fetch() { curl -sS -m 3 --noproxy '*' "$1"; }

# The containers of both runtimes, the pods of the API, and the routes to pods.
running() {
    processes
    on_worker "processes >'$SHARED/processes'" && cat "$SHARED/processes"
    kubectl get pods -o 'jsonpath={range .items[*]}{.metadata.uid} {..containerID} {..restartCount} {.metadata.deletionTimestamp}{"\n"}{end}'
    ip route show root "$PODS"
}

# Waits until both kubelets and both proxies work with the present server. After an outage, they pause for up to a minute.
reconnected() {
    local node
    for node in node worker; do
        kubectl run $node --image busybox:1.36 -n kube-public --restart Never --overrides '{"spec": {"nodeName": "'$node'"}}' -- true >/dev/null
    done
    kubectl expose deployment web --name probe --port 8080 --type NodePort >/dev/null
    shows 'Succeeded Succeeded' field pods ..phase -n kube-public
    for node in "$NODE" $WORKER; do shows "$PAGE" fetch "$node:$(field service/probe ..nodePort)"; done
    kubectl delete pods --all -n kube-public >/dev/null
    kubectl delete service probe >/dev/null
}

# unchanged NAME: compares with the state before the move, when all programs have worked with the new server.
unchanged() {
    reconnected
    fires
    shows "$(cat containers)" running
    objects "$1.json"
    same before.json "$1.json"
    [ "$(kubectl --kubeconfig token.conf auth whoami -o 'jsonpath={..username}')" = system:serviceaccount:default:default ]
}

# The CronJob has run for a minute that began after the last move, and never twice for one minute.
fires() {
    shows '?*' awk -F- -v moved="$MOVED" '$2 * 60 > moved' /var/lib/timed/runs
    [ -z "$(cut -d- -f2 /var/lib/timed/runs | sort | uniq -d)" ]
}

# operates ITEMS: the operator follows a change of its Cart, and its webhook refuses another one.
operates() {
    shows '*denied the request: too many*' kubectl patch cart mine --type merge -p '{"spec": {"items": 9}}'
    kubectl patch cart mine --type merge -p '{"spec": {"items": '"$1"'}}' >/dev/null
    shows "$1" field cart/mine .status.billed
    [ "$(field configmap/mine .data.items)" = "$1" ]
}

# roll VERSION: the release is upgraded, and a rollout of each kind of workload completes.
roll() {
    operates "$1"
    "$HELM" upgrade shop chart --set "version=$1" >/dev/null
    [ "$(field configmap/shop .data.version)" = "$1" ]
    kubectl set env "${WORKLOADS[@]}" "VERSION=$1" >/dev/null
    settle
    on_worker "shows $1 grep -c . $DATA/starts"
    none_failed
}

none_failed() {
    kill -0 "$(cat traffic.pid)"
    [ "$(sort -u traffic.log)" = "$PAGE" ] || { uniq -c traffic.log | sed -n 1,20p; false; }
    echo "$(wc -l <traffic.log) requests to the Service so far, and none failed"
}

# settle: waits for the workloads, and notes the state.
settle() {
    for workload in "${WORKLOADS[@]}"; do kubectl rollout status --timeout 180s "$workload" >/dev/null; done
    shows 8 sh -c 'kubectl get pods --no-headers | wc -l'
    kubectl wait pods --all --for condition=Ready --timeout 120s >/dev/null
    # A kubelet adds the values of a pod's cgroup to its status when it next visits the running pod, up to a minute later.
    kubectl annotate pods --all --overwrite "settled=$EPOCHSECONDS" >/dev/null
    reconnected
    running >containers
    objects before.json
}

# send_to ADDRESS…: the traffic goes to the cluster IP, and to the node port at these addresses.
send_to() {
    { echo "http://$(field service/web .spec.clusterIP)"; printf "http://%s:$(field service/web ..nodePort)\n" "$@"; } >urls.new
    while read -r url; do shows "$PAGE" fetch "$url"; done <urls.new
    mv urls.new urls
}

# away COMMAND…: runs the move, and prints how long the API did not answer.
away() {
    local began=${EPOCHREALTIME/./}
    "$@"
    shows ok kubectl get --raw /readyz
    echo "$1: the API was away for $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
    MOVED=$EPOCHSECONDS
}

move_in() {
    stop_upstream_api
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

# The image of the operator is empty, and its pod mounts the programs of this machine.
install_operator() {
    mkdir -p python/etc && ln -s usr/lib usr/lib64 python
    python3 -B "$REPOSITORY/examples/images/mkimage.py" python.tar localhost/python:1 python >/dev/null
    ctr -n k8s.io images import python.tar >/dev/null
    issue webhook /CN=webhook carts.default.svc
    kubectl create secret generic carts --from-file "webhook.crt,webhook.key,$REPOSITORY/tests/upstream/swap/carts.py" >/dev/null
    sed "s|AUTHORITY|$(base64 -w0 ca.crt)|" "$REPOSITORY/tests/upstream/swap/carts.yaml" | kubectl apply -f - >/dev/null
    kubectl rollout status --timeout 180s deployment/carts >/dev/null
    echo '{"apiVersion": "example.com/v1", "kind": "Cart", "metadata": {"name": "mine"}, "spec": {"items": 0}}' >cart.json
    shows '*created' kubectl create -f cart.json
}

# The steps of docs/start/coming-from.md. The new node has Kontiki's network and proxy.
replace_worker() {
    on_worker "cp $DATA/starts '$SHARED'"
    send_to "$NODE"
    kubectl drain worker --ignore-daemonsets --timeout 180s >/dev/null
    on_worker remove_upstream
    ip route delete "$(field node/worker .spec.podCIDR)"
    kubectl delete node worker >/dev/null
    cp /var/lib/kontiki/server/agent-token "$SHARED"
    on_worker join_kontiki
    shows '*kontiki*' field node/worker .status.nodeInfo.kubeletVersion
    shows "$(cat "$SHARED/starts")"$'\n?*' kubectl exec db-0 -- cat /data/starts
    shows "$PAGE" kubectl exec db-0 -- timeout 3 wget -qO- web.default.svc.cluster.local
    send_to "$NODE" $WORKER
    kubectl rollout restart deployment/web >/dev/null
    settle
    is_spread
    none_failed
}

is_spread() { [ "$(field pods '.items[*].spec.nodeName' -l app=web | xargs -n 1 | sort -u | xargs)" = 'node worker' ]; }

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
cp ca.* admin.* "$SHARED"
on_worker join_upstream
# What a network plugin would do.
ip route add "$(field node/worker .spec.podCIDR)" via $WORKER
on_worker "ip route add $(field node/node .spec.podCIDR) via $NODE"
shows '' field nodes ..taints
shows '*default*' kubectl get serviceaccount default -o name
mkdir /var/lib/timed && touch /var/lib/timed/runs
spread='{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor,'
spread+=' labelSelector: {matchLabels: {app: web}}, matchLabelKeys: [pod-template-hash]}'
sed "/terminationGracePeriodSeconds: 15/a\      topologySpreadConstraints: [$spread]" "$REPOSITORY/examples/web/app.yaml" |
    kubectl apply -f - -f "$REPOSITORY/tests/upstream/swap/moving.yaml" >/dev/null
install_operator
operates 1
install_chart
kubeconfig token "token: '$(kubectl create token default)'"
mkdir pki && cp ca.crt ca.key pki && cp accounts.key pki/sa.key
import=(--pki pki --set "service-account-issuer=$SERVER")
MOVED=0 fires
settle
is_spread
send_to "$NODE" $WORKER
start traffic python3 -B "$REPOSITORY/tests/upstream/swap/traffic.py"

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

stop kube-controller-manager kube-scheduler
mv /var/lib/kontiki/server /var/lib/kontiki/server.old
away move_in
unchanged returned
replace_worker
touch "$SHARED/passed"
