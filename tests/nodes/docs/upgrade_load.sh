#!/bin/bash
# The parts of upgrade.sh in which five hosts leave the program in OLD under load, return to it, and leave it for good.
# shellcheck disable=SC2154
backups=s3://backups/scheduled manual=s3://backups/manual
mapfile -t pages < <(printf 'pod/web-%s\n' "${!nodes[@]}")

containers() {
    kubectl get pods -o 'jsonpath={range .items[*]}{.metadata.uid} {..containerID} {..restartCount} {..state}{"\n"}{end}'
}
api() {
    curl -sS -m 15 --cacert "$shared/ca.crt" -H "Authorization: Bearer $token" "https://${addresses[$1]}:6443/api/v1/namespaces/load/configmaps" "${@:2}"
}
value() { [ "$(kubectl get "${@:2}" -o 'jsonpath={.data.*}')" = "$1" ]; }
page() { [ "$(curl -fs -m 3 -H 'Host: shop.example' "http://$1/")" = written-once ]; }

. tests/nodes/docs/upgrade_database.sh
. tests/nodes/docs/upgrade_volumes.sh

# Each node gets a pod that serves a file of its claim.
fill() {
    kubectl create namespace load
    kubectl create secret generic word --from-literal=word=secret
    kubectl apply -f - <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  replicas: ${#nodes[@]}
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: busybox:1.36
        command: [httpd, -f, -p, "8080", -h, /data]
        ports: [{containerPort: 8080, hostPort: 8080}]
        resources: {requests: {cpu: 10m}, limits: {memory: 64Mi}}
        readinessProbe: {tcpSocket: {port: 8080}, timeoutSeconds: 10}
        volumeMounts: [{name: data, mountPath: /data}, {name: word, mountPath: /word}]
      volumes: [{name: word, secret: {secretName: word}}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]
END
    kubectl create service nodeport web --tcp=80:8080 --node-port=30080
    kubectl create ingress web --rule='shop.example/*=web:80'
    kubectl rollout status statefulset/web --timeout=200s
    for pod in "${pages[@]}"; do kubectl exec "$pod" -- sh -c 'echo written-once >/data/index.html'; done
}

back_up() {
    containers >"$shared/containers"
    $program backup schedule $backups --every 6h --keep 7d
    $program backup export-keys "$shared/keys.json"
    kubectl create configmap versions --from-literal=value=first -o 'jsonpath={.metadata.resourceVersion}' >"$shared/revision"
    kubectl create configmap deleted --from-literal=value=kept
    $program backup create $manual
    kubectl patch configmap versions -p '{"data": {"value": "second"}}'
    kubectl delete configmap deleted
    serves
}

# A write may be repeated on the other servers, as a client behind a load balancer would.
write() {
    local number=0 attempt code
    until [ -e "$shared/stop" ]; do
        number=$((number + 1))
        for attempt in {0..9}; do
            code=$(api "${servers[(number + attempt) % ${#servers[@]}]}" --json "{\"metadata\": {\"name\": \"w$number\"}}" -o /dev/null -w '%{http_code}') || true
            [[ $code != 201 && $code != 409 ]] || break
            sleep "0.$attempt"
        done
        if [[ $code == 201 || $code == 409 ]]; then echo "w$number" >>"$shared/written"; else echo "w$number: $code" >>"$shared/failed"; fi
        sleep 0.1
    done
}

# A node port must answer always. The ports of the ingress are closed while a node restarts, so a request may take another.
visit() {
    until [ -e "$shared/stop" ]; do
        for node in "${nodes[@]}"; do page "${addresses[$node]}:30080" || echo "$(date +%T) node port of $node" >>"$shared/failed"; done
        page 10.0.0.12 || page 10.0.0.13 || echo "$(date +%T) ingress" >>"$shared/failed"
        echo >>"$shared/visits"
        sleep 0.3
    done
}

start_load() {
    kubectl -n load create rolebinding edit --clusterrole=edit --serviceaccount=load:default
    kubectl -n load create token default --duration=2h >"$shared/token"
    cp /var/lib/kontiki/server/pki/ca.crt "$shared"
    token=$(<"$shared/token")
    : >"$shared/failed"
    write >/dev/null 2>&1 &
    visit >/dev/null 2>&1 &
    insert >/dev/null 2>&1 &
}

serves() { for node in "${nodes[@]}"; do eventually page "${addresses[$node]}"; done; }

intact() {
    serves
    containers | diff "$shared/containers" -
    for pod in "${pages[@]}"; do [ "$(kubectl exec "$pod" -- cat /word/word /data/index.html)" = secretwritten-once ]; done
    token=$(<"$shared/token")
    sort "$shared/written" >/run/written
    for server in "${servers[@]}"; do
        api "$server" | grep -oP '"name": ?"\Kw\d+' | sort | comm -13 - /run/written | diff /dev/null -
    done
    diff /dev/null "$shared/failed"
    has_rows
    shows '*changes are archived to s3://*exit code 0' with_exit_code $program status
    $program get configmap/versions --at "rev:$(<"$shared/revision")" -o yaml | grep 'value: first'
    echo "$(wc -l </run/written) writes, $(wc -l <"$shared/visits") rounds of requests to all nodes"
}

forward() {
    gives 0 '5 of 5 hosts' apply "$shared/release"
    run new "${hosts[@]}"
}

backward() {
    gives 0 'hosts run their previous program' rollback
    run old "${hosts[@]}"
}

commit() {
    kontiki upgrade commit
    gives 7 'the upgrade is committed' rollback
    # Upgrade from 0.5.0: it has not recorded its export. The restores below still use the file that it wrote.
    kontiki backup export-keys /run/keys-after-commit.json
    intact
    touch "$shared/stop"
    eventually test -e "$shared/inserted"
}

# The new program uses what the old one has stored.
recall() {
    kontiki undelete configmap/deleted
    value kept configmap/deleted
    kontiki restore configmap/versions --at "rev:$(<"$shared/revision")"
    value first configmap/versions
    kontiki backup verify $backups --boot --keys "$shared/keys.json"
    kubectl delete pods -l app=web --timeout=100s
    eventually kubectl wait --for=condition=Ready "${pages[@]}"
    for pod in "${pages[@]}"; do [ "$(kubectl exec "$pod" -- cat /data/index.html)" = written-once ]; done
}
