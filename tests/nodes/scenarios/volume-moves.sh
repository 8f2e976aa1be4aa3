#!/bin/bash
# Operations on volumes: moves, a cancellation, the conversion of a directory, a clone, restores, and the loss of a node.

# claim NAME [FIELDS OF THE SPEC]
claim() { apply v1 PersistentVolumeClaim "$1" "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}, ${2:-}}"; }
# user NAME CLAIM [FIELDS OF THE POD]: creates a pod without a controller and without root, which has the claim at /v.
user() {
    pod "$1" 'volumeMounts: [{name: v, mountPath: /v}]' \
        "securityContext: {runAsUser: 1001, fsGroup: 2002}, volumes: [{name: v, persistentVolumeClaim: {claimName: $2}}], ${3:-}"
    runs "$1"
}
inside() { kubectl exec "$1" -- sh -c "$2"; }
volume() { field "pvc/$1" .spec.volumeName; }
node_of() { field "pv/$(volume "$1")" '.spec.nodeAffinity.required.nodeSelectorTerms[0].matchExpressions[0].values[0]'; }
# once PATTERN CODE WORD…: runs a command of kontiki once, and checks its output and its exit code.
once() { PATIENCE=0 shows "$1" ends "$2" admin "${@:3}"; }
records() { kubectl -n kube-system get configmaps -l kontiki.local/volume-operation -o 'jsonpath={.items[*].data.record}'; }

# The database appends the next number to two volumes, and notes in the second one each end on a signal.
kubectl cordon server-0 >/dev/null
kubectl apply -f - >/dev/null <<'END'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 1001, fsGroup: 2002}
      containers:
      - name: main
        image: busybox:1.36
        command:
        - sh
        - -c
        - |
          trap 'ends=yes' TERM; n=$(tail -n 1 /log/numbers); echo "found ${n:-0}"
          while [ -z "$ends" ]; do n=$((n + 1)); echo $n >>/data/numbers; echo $n >>/log/numbers; usleep 100000; done
          while [ -e /data/slow ]; do sleep 1; done; echo $n >>/log/ends
        volumeMounts: [{name: data, mountPath: /data}, {name: log, mountPath: /log}]
      terminationGracePeriodSeconds: 600
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}
  - {metadata: {name: log}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}
END
runs_on() { shows "Running $2 " field "pod/$1" '.status.phase} {.spec.nodeName} {.metadata.deletionTimestamp'; }
runs_on db-0 agent-0
inside db-0 'echo first >/data/table; chmod 640 /data/table; ln -s /etc/shadow /data/link'

# A move that cannot work is refused before anything stops.
uid=$(field pod/db-0 .metadata.uid)
once '*no node can take*server-0: it is cordoned*' 7 volume move data-db-0
kubectl uncordon server-0 >/dev/null
user pinned data-db-0 'nodeName: agent-0'
once '*the pod pinned has the nodeName agent-0*' 7 volume move data-db-0
remove pod pinned
pod rival '' 'nodeName: server-0, affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution:
    [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}]}}'
runs rival
once '*server-0: the scheduler rejects it for the pod db-0*anti-affinity*' 7 volume move data-db-0
remove pod rival
once '*no such claim: default/none*' 6 volume move none
once '*the node agent-0 is Ready*' 7 volume recover --from-node agent-0
shows "$uid" field pod/db-0 .metadata.uid

# Both volumes of the pod move, with what it wrote while it ended. A pod without a controller comes back.
user reader data-db-0
name=$(volume data-db-0)
volume_uid=$(field "pv/$name" .metadata.uid)
once '*data-db-0 is moved from agent-0 to server-0*log-db-0 is moved from agent-0 to server-0' 0 volume move data-db-0
runs_on db-0 server-0
runs_on reader server-0
shows "found $(inside db-0 'cat /log/ends')" kubectl logs db-0
shows '1001 2002 6[46]0 first /etc/shadow' inside reader 'echo $(stat -c "%u %g %a" /v/table) $(cat /v/table) $(readlink /v/link)'
shows '0' inside reader 'awk "\$1 != NR" /v/numbers | wc -l'
shows "$volume_uid" field "pv/$name" .metadata.uid
shows 'server-0' field pvc/data-db-0 '.metadata.annotations.volume\.kubernetes\.io/selected-node'
remove pod reader

# A cancellation while the pod ends unlocks the volumes, and so does the deletion of the record.
for way in cancel delete; do
    inside db-0 'touch /data/slow'
    id=$(admin volume move data-db-0 --no-wait -o json | sed -n 's/.*"id": "\(.*\)".*/\1/p')
    shows "$id" field "pv/$name" '.metadata.annotations.kontiki\.local/locked-by'
    shows '20*' field pod/db-0 .metadata.deletionTimestamp
    if [ $way = cancel ]; then
        once '*cancelled, nothing was changed' 0 volume cancel "$id"
    else
        kubectl -n kube-system delete --wait=false "configmap/kontiki-volume-operation-$id" >/dev/null
        shows '*was cancelled' ends 7 admin volume wait "$id"
    fi
    shows '' field "pv/$name" '.metadata.annotations.kontiki\.local/locked-by'
    inside db-0 'rm /data/slow' || true
    runs_on db-0 server-0
done

# An old directory is converted on its own node, once its files fit.
claim old
directory_volume default old agent-0
user legacy old
shows '/var/*' field "pv/$(volume old)" .spec.hostPath.path
inside legacy 'echo kept >/v/file; dd if=/dev/urandom of=/v/large bs=1M count=20 2>/dev/null'
once '*the files of old do not fit*enlarge the claim default/old*' 7 volume move old --to "$(node_of old)"
inside legacy 'rm /v/large'
once '*default/old is converted on *' 0 volume move old --to "$(node_of old)"
shows '/var/*/mount/data' field "pv/$(volume old)" .spec.local.path
shows 'kept' inside legacy 'cat /v/file'
kubectl annotate pvc old kontiki.local/backup-interval=never >/dev/null

# The volume has more than the servers know, as after a restore of the objects to before an enlargement. A copy makes room for that.
sum=$(inside legacy 'dd if=/dev/urandom of=/v/large bs=1M count=14 2>/dev/null; md5sum /v/large')
change "pv/$(volume old)" '{capacity: {storage: 2Mi}}'
apply v1 PersistentVolumeClaim roomy 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Mi}},
    dataSource: {kind: PersistentVolumeClaim, name: old}}'
user roomy roomy
shows "$sum" inside roomy 'md5sum /v/large'
remove pod/roomy pvc/roomy
once '*old gets the size [34]?Mi, because its data did not fit*' 0 volume move old
runs legacy
shows "$sum" inside legacy 'md5sum /v/large'
remove pod legacy

# A clone has the data of its source, and is independent of it.
claim twin 'dataSource: {kind: PersistentVolumeClaim, name: data-db-0}'
user twin twin 'nodeSelector: {kubernetes.io/hostname: agent-0}'
inside twin 'grep -q first /v/table && echo changed >/v/table'
shows 'first' inside db-0 'cat /data/table'
remove pod/twin pvc/twin

# A restore replaces the data only with --volumes, or puts it beside the present data.
admin backup create -q "$FOLDER/backups" >/dev/null
inside db-0 'echo dropped >/data/table'
once '*the data in 1 claim stays as it is now*' 0 restore pvc/data-db-0 --at latest
once '*data-db-0 would be restored on server-0 with its data of*' 0 restore --volumes pvc/data-db-0 --at latest --dry-run
once '*default/before is restored on server-0*' 0 restore --volumes pvc/data-db-0 --at latest --into before
user before before
shows 'first' inside before 'cat /v/table'
shows 'dropped' inside db-0 'cat /data/table'
remove pod/before pvc/before
once '*data-db-0 is restored*log-db-0 is restored*default/old has no backup*' 3 restore --volumes -n default --at latest
shows 'first' inside db-0 'cat /data/table'

# Claims that were deleted come back with their data, although their node no longer keeps it.
"$KONTIKI" config set deleted-volumes-age=0 >/dev/null
remove statefulset/db pod/db-0 --ignore-not-found
remove pvc/data-db-0 pvc/log-db-0
shows '*NotFound*' kubectl get "pv/$name"
shows '' field node/server-0 '.metadata.annotations.kontiki\.local/deleted-volumes'
once '*data-db-0 is restored*log-db-0 is restored*' 3 restore --volumes -n default --at latest
shows 'first' inside db-0 'cat /data/table'
kubectl delete --wait=false pvc/old >/dev/null

# The volumes of a lost node start elsewhere. Its pod keeps writing, and when it returns, its copy is kept and not served.
once '*log-db-0 is moved from server-0 to agent-0*' 0 volume move --from-node server-0
runs_on db-0 agent-0
PATIENCE=0 shows '*agent-0 still has volumes*default/data-db-0*' ends 7 cluster node remove agent-0
inside db-0 'echo saved >/data/table'
admin backup create -q "$FOLDER/backups" >/dev/null
inside db-0 'echo unsaved >/data/table'
path=$(field "pv/$name" .spec.local.path)
cluster kill agent-0
# The controller writes the same after its grace period.
kubectl patch node agent-0 --subresource status -p '{"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}' >/dev/null
once '*its host answers at *, so its pods may still write*' 7 volume recover --from-node agent-0
cluster fault partition agent-0
shows '*data-db-0*' ends 0 admin volume recover --from-node agent-0 --dry-run
admin volume recover --from-node agent-0 >said
cluster fault heal agent-0
shows '*data-db-0 is restored on server-0 with its data of *ago); its data on agent-0 is kept*volume default/data-db-0 *backup *' cat said
runs_on db-0 server-0
shows 'saved' inside db-0 'cat /data/table'
cluster restart agent-0
shows '' on agent-0 pgrep -f 'log/numbers'
on agent-0 test -d "${path%/mount/data}"
shows 'server-0' node_of data-db-0
shows '!(*leftovers*)' records

# The recovery is undone with what the lost node has written. The volume stays on its new node.
read -ra undo < <(sed -n 's/^undo, once agent-0 is back: kontiki \(.*data-db-0.*\) --data-dir .*/\1/p' said)
shows '*node agent-0, old data*' admin "${undo[@]}" --dry-run
once '*data-db-0 is restored on server-0*which the node has kept*' 0 "${undo[@]}"
shows 'unsaved' inside db-0 'cat /data/table'
