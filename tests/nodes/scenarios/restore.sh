#!/bin/bash
# Backups, their archives and restores on a cluster with a node.

shop() { kubectl -n shop "$@"; }
objects() { shop get namespace/shop secret/key configmap/settings service/web -o yaml | grep -v resourceVersion; }
workloads() { shop get deployments,replicasets -o 'jsonpath={range .items[*]}{.metadata.uid}{.spec}{end}'; echo; }
# archived: prints a time at which the archive had all earlier writes.
archived() {
    local name=mark-$RANDOM$RANDOM
    kubectl create configmap "$name" >/dev/null
    shows 'revision*' admin restore "configmap/$name" --at latest --dry-run
    date -u +%FT%T.%NZ
}

admin backup schedule "$FOLDER/backups"
kubectl create namespace shop
shop create secret generic key --from-literal password=plain-as-day
shop create configmap settings --from-literal mode=first
shop create deployment web --image busybox:1.36 -- sh -c 'trap exit TERM; echo web >index.html; httpd -f & wait'
shop create service nodeport web --tcp 80 --node-port 30080
shows 'web' fetch 172.30.0.1:30080
crash server-0
shows '1' shop get deployment web -o 'jsonpath={.status.readyReplicas}'
(for number in $(seq 9999); do [ ! -e enough ] || break; kubectl create configmap "load-$number" -o name; sleep 0.1; done) >written &
before=$(objects; workloads)
moment=$(archived)
remove namespace shop

kubectl create service nodeport rival --tcp 80 --node-port 30080
shows '*had the node port 30080, which services/default/rival has now*' ends 7 admin restore -n shop --at "$moment"
remove service rival
shows '*needs namespaces/shop*' ends 7 admin restore -n shop secret/key --at "$moment"
shows '*no backup*has that state*' ends 6 admin restore -n shop --at '1h ago'
shows '*+ deployments.apps/web*+ secrets/key*nothing was changed*' admin restore -n shop --at "$moment" --dry-run
shows '*NotFound*' kubectl get namespace shop
admin restore -n shop --at "$moment" >/dev/null
shows 'web' fetch 172.30.0.1:30080
diff <(echo "$before") <(objects; workloads)
shows '*services/shop/web*' kubectl get ipaddresses
touch enough
wait $!
xargs kubectl get <written >/dev/null

shop patch configmap settings -p 'data: {mode: second}'
shop create configmap later
apply v1 ConfigMap 'held, namespace: shop, finalizers: [example.com/hold]' 'data: {}'
shows '*~ configmaps/settings*- configmaps/later*= configmaps/held*' admin restore -n shop --at "$moment"
diff <(echo "$before") <(objects; workloads)

shows '' grep -rlE "plain-as-day|$(printf plain-as-day | base64)" backups
shows '+([0-9-]).snapshot' ls backups -I '*.json' -I '*.archive'
cp -R backups damaged
printf damage | dd "of=$(echo damaged/*.archive)" bs=1 seek=100 conv=notrunc status=none
shows '*wrong checksum*--at rev:*' ends 10 "$KONTIKI" backup verify damaged

# The controller of a StatefulSet waits for a broken pod, so the report says how to replace it.
member() {
    apply apps/v1 StatefulSet db "spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}},
        spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: 'busybox:1.36', command: [sleep, '9999'],
        readinessProbe: {exec: {command: ['$1']}, periodSeconds: 1}}]}}}"
}
probe() { kubectl get pod db-0 -o 'jsonpath={.spec.containers[0].readinessProbe.exec.command[0]} {.status.containerStatuses[0].ready}'; }
member true
shows 'true true' probe
healthy=$(archived)
member false
shows 'false false' probe
report=$(admin restore statefulset/db --at "$healthy")
advice=$(grep -o 'kubectl delete pod -n default db-0$' <<<"$report")
$advice
shows 'true true' probe
remove statefulset db

# The whole cluster comes back with its keys, so the old kubeconfig works.
admin backup export-keys "$FOLDER/keys"
PATIENCE=0 shows '*the cluster of this backup still runs*' ends 7 on server-0 "$KONTIKI" restore --cluster \
    --from "$FOLDER/backups" --keys "$FOLDER/keys" --at latest --data-dir "$FOLDER/twin"
[ ! -e twin/server ]
cluster kill server-0
shows '*never replaces*' ends 7 "$KONTIKI" restore --cluster --from backups --keys keys --at "$moment" --data-dir server-0
rm -r server-0/server
cp kubeconfig old-kubeconfig
"$KONTIKI" restore --cluster --from backups --keys keys --at "$moment" --data-dir server-0
cluster restart server-0
shows '*NotFound*' shop get configmap held --kubeconfig old-kubeconfig
diff <(echo "$before") <(objects; workloads)
shows 'web' fetch 172.30.0.1:30080

first=$(find backups -name '*.snapshot' | sort | sed -n 1p)
admin backup schedule "$FOLDER/backups" --every 10s --keep 10s
shows '*No such file*' ls "$first"
shows '*cannot use /dev/null/backups*' ends 1 admin backup schedule /dev/null/backups
shows '*degraded*backups fail*' ends 3 admin status
admin backup schedule --off
shows '*healthy*1 of 1 Ready*' ends 0 admin status

# The server restores the objects and the data as one operation, which needs no client and outlasts a crash.
apply v1 PersistentVolumeClaim data 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}'
pod keeper 'volumeMounts: [{name: data, mountPath: /data}]' 'volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]'
runs keeper
kubectl exec keeper -- sh -c 'echo good >/data/table'
admin backup create "$FOLDER/manual" >/dev/null
kubectl exec keeper -- sh -c 'echo damaged >/data/table'
kubectl create configmap afterwards
kubectl create --raw /kontiki/v1/restore -f - <<<'{"id": "alone", "namespace": "default", "at": "latest", "volumes": true}' >/dev/null
crash server-0
shows '*default/data is restored*' ends 0 admin volume wait alone
shows '*NotFound*' kubectl get configmap afterwards
shows 'good' kubectl exec keeper -- cat /data/table
PATIENCE=0 shows '*did not exist*' kubectl create --raw /kontiki/v1/restore -f <(echo '{"id": "failed", "namespace": "none", "at": "latest", "volumes": true}')
shows '*has changed no volume*the namespace none did not exist then*' ends 6 admin volume wait failed
