#!/bin/bash
# The web page in a browser, the alerts, the dashboard and the history, on three servers.

# shellcheck disable=SC2016
markup='<img src=x onerror=alert(1)>'
kubectl create namespace shop
kubectl config set-context --current --namespace shop
kubectl create deployment web --image busybox:1.36 -- sh -c 'trap exit TERM; sleep 9999 & wait'
apply v1 Pod crashing "spec: {containers: [{name: main, image: 'busybox:1.36', command: [sh, -c, 'echo \"$markup\"; exit 3']}]}"
pod huge 'resources: {requests: {cpu: 999}}'
pod unmounted 'volumeMounts: [{name: files, mountPath: /files}]' 'volumes: [{name: files, configMap: {name: absent}}]'
apply v1 PersistentVolumeClaim data 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}'
mount='volumeMounts: [{name: data, mountPath: /data}]'
pod writer "$mount, resources: {requests: {cpu: 50m, memory: 16Mi}, limits: {memory: 64Mi}}" "volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
    initContainers: [{name: fill, image: 'busybox:1.36', $mount,
        command: [sh, -c, 'dd if=/dev/urandom of=/data/file bs=1k count=2048; head -c 600 /dev/zero | tr -c x x']}]"
kubectl expose deployment web --port 80
kubectl create service clusterip idle --tcp 80
kubectl create ingress web --rule 'shop.example/=web:80' --rule 'shop.example/old=gone:80' --rule 'shop.example/admin=web:81'
kubectl annotate deployment web "note=$markup"
apply v1 ConfigMap settings 'data: {mode: first}'
moment=$(date -u +%FT%T.%NZ)
kubectl patch configmap settings --field-manager "$markup" -p "data: {mode: '$markup'}"
remove configmap settings
shows '1' field deployment/web .status.readyReplicas

# The history has the two changes of the user, and fits into a terminal.
[ "$("$KONTIKI" history deployment/web | grep -c '^[0-9]')" = 2 ]
shows '* status"*' "$KONTIKI" history deployment/web -o json
script -qec 'stty cols 60; "$KONTIKI" history deployment/web --all' /dev/null </dev/null >narrow
grep -q status narrow
[ "$(LC_ALL=C.UTF-8 wc -L <narrow)" -le 60 ]
for command in 'diff --all --from' 'diff deployment/web --from' 'get pods --at' 'revert deployment/web --to' 'undelete configmap/settings --at'; do
    # shellcheck disable=SC2086
    shows '*the history of this server reaches back to*' ends 6 "$KONTIKI" $command '1d ago'
done

# Each server has the reasons of the scheduler, which runs on one. A client cannot ask as a server does.
reasons='/kontiki/v1/scheduling?namespace=shop&pod=huge'
for host in 1 2 3; do
    shows '*"name":"server-2","reasons":?"Insufficient cpu"*' outside kubectl --server "https://172.30.0.$host:6443" get --raw "$reasons"
    for path in "$reasons" /kontiki/v1/restore-points; do
        shows '40[13]' fetch -k -H 'kontiki-relay: scheduler' -o /dev/null -w '%{http_code}' "https://172.30.0.$host:6443$path"
    done
done

# Every metric that an alert or a panel reads exists on some server.
"$KONTIKI" monitoring export monitoring
shows '*kontiki_finding{*' outside kubectl --server https://172.30.0.1:6443 get --raw /metrics
for host in 1 2 3; do outside kubectl --server "https://172.30.0.$host:6443" get --raw /metrics >"metrics-$host"; done
for name in $(grep -ohE 'kontiki_[a-z_]+' monitoring/* | sort -u); do grep -q "^${name}[ {]" metrics-? || { echo "no metric $name" >&2; false; }; done
if has promtool; then
    cp "$HERE/alerts.yaml" monitoring/
    promtool test rules monitoring/alerts.yaml
    python3 "$HERE/programs/panels.py" <monitoring/kontiki-dashboard.json >monitoring/panels.json
    promtool check rules monitoring/panels.json
fi

# The history of a server outlasts its process.
cluster restart server-0
kubectl config set-context --current --namespace shop
for host in 1 2 3; do
    shows '*"mode":"first"*' outside kubectl --server "https://172.30.0.$host:6443" get --raw "/api/v1/namespaces/shop/configmaps/settings?at=$moment"
done

# A code of one server signs in on another, and then on none.
code=$("$KONTIKI" -q ui)
sign_in() { fetch -k -X POST -H "kontiki-code: ${code##*=}" -o /dev/null -w '%{http_code} ' "https://172.30.0.$1:6443/ui/session"; }
[ "$(sign_in 2; sign_in 3; sign_in 1; sign_in 2)" = '200 401 401 401 ' ]

# shellcheck source=tests/nodes/scenarios/operator.sh
. "$HERE/operator.sh"

has chromedriver || exit 0
python3 -B "$HERE/programs/visitor.py" "$markup"
python3 -B "$HERE/programs/console.py" "${KONTIKI_PAGE_PODS:-50}"
