#!/bin/bash
# The paths of volumes in the directory of a pod, volumes inside volumes, and one claim for several pods.
# shellcheck disable=SC2016

claim() { apply v1 PersistentVolumeClaim "$1" "spec: {resources: {requests: {storage: 1Mi}}, $2}"; }
directory() { echo "/var/lib/kubelet/pods/$(field "pod/$1" .metadata.uid)"; }
inside() { kubectl exec "$1" -- sh -c "$2"; }
restart() { inside "$1" 'kill 1' || true; shows '1 true' field "pod/$1" '.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready'; }
# found DIRECTORY PATTERN: the paths in the directory of a pod that match.
found() { on server-0 sh -c "cd $1 && echo $2"; }

mkdir disk && echo rows >disk/file
apply v1 PersistentVolume disk "spec: {capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce], local: {path: $FOLDER/disk},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}"
claim local "accessModes: [ReadWriteOnce], storageClassName: '', volumeName: disk"
claim shared 'accessModes: [ReadWriteMany]'
kubectl create configmap outer --from-literal=a=1 --from-literal=gone=x >/dev/null
kubectl create secret generic inner --from-literal=b=1 >/dev/null
pod first 'volumeMounts: [{name: reads, mountPath: /reads}, {name: writes, mountPath: /writes}, {name: writes, mountPath: /part, subPath: part},
    {name: local, mountPath: /local}]' \
    'securityContext: {runAsUser: 1001}, volumes: [{name: reads, persistentVolumeClaim: {claimName: shared, readOnly: true}},
    {name: writes, persistentVolumeClaim: {claimName: shared}}, {name: local, persistentVolumeClaim: {claimName: local}}]'
pod second 'volumeMounts: [{name: data, mountPath: /data}]' \
    'securityContext: {runAsUser: 1002}, volumes: [{name: data, persistentVolumeClaim: {claimName: shared}}]'
pod nested 'volumeMounts: [{name: inner, mountPath: /config/secrets}, {name: outer, mountPath: /config}, {name: scratch, mountPath: /config/cache/tmp},
    {name: inner, mountPath: /config/file, subPath: b}, {name: projected, mountPath: /p}, {name: scratch, mountPath: /p/s},
    {name: downward, mountPath: /d}, {name: scratch, mountPath: /d/s}, {name: scratch, mountPath: /config/secrets/s}]' \
    'securityContext: {runAsUser: 1000, fsGroup: 2000}, volumes: [{name: outer, configMap: {name: outer}}, {name: inner, secret: {secretName: inner}},
    {name: scratch, emptyDir: {}}, {name: projected, projected: {sources: [{configMap: {name: outer}}]}},
    {name: downward, downwardAPI: {items: [{path: label, fieldRef: {fieldPath: "metadata.labels['"'l'"']"}}]}}]'
for name in first second nested; do runs $name; done

# Pods of different users share a claim, and one of them has it twice.
inside first 'echo one >/writes/one && echo part >/part/file'
inside second 'echo two >/data/two'
shows 'one two part' inside first 'echo $(cat /reads/one /reads/two /reads/part/file)'
shows '*Read-only file system*' inside first 'touch /reads/new'

# A backup tool finds each claim once, under the name of its volume.
volume=$(field pvc/shared .spec.volumeName) first=$(directory first) second=$(directory second)
shows 'volumes/kubernetes.io~local-volume/disk/file' found "$first" 'volumes/*/disk/file'
shows "volumes/kubernetes.io~local-volume/$volume/two" found "$first" "volumes/*/$volume/two"
shows "volume-subpaths/$volume/main/2/file" found "$first" 'volume-subpaths/*/*/*/file'
shows "disk $volume" found "$first/volumes/kubernetes.io~local-volume" '*'

# Volumes inside generated volumes outlast updates and a restart.
inside nested 'echo x >/config/cache/tmp/mark'
kubectl patch configmap outer -p '{"data": {"a": "2", "gone": null}}' >/dev/null
kubectl patch secret inner -p '{"stringData": {"b": "2"}}' >/dev/null
kubectl label pod nested l=2 >/dev/null
SEE='cd /config; echo $(cat a secrets/b /p/a /d/label cache/tmp/mark secrets/s/mark /p/s/mark /d/s/mark file) $(ls)'
shows '2222x x x x 1 a cache file secrets' inside nested "$SEE"
restart nested
shows '2222x x x x 2 a cache file secrets' inside nested "$SEE"

# A pod whose claim an earlier version has mounted keeps that mount, and leaves its data behind.
cluster pause server-0
on server-0 sh -c "cd $second/volumes/kubernetes.io~local-volume && mkdir data && mount --bind $volume data && umount $volume && rmdir $volume &&
    rm -r $second/claim-*"
crash server-0
eventually inside second true
restart second
shows 'one' inside second 'cat /data/one'
shows 'data' found "$second/volumes/kubernetes.io~local-volume" '*'
remove pod second nested
shows 'gone' on server-0 sh -c "test -e $second || echo gone"
shows 'two' inside first 'cat /reads/two'
remove pod first
shows 'gone' on server-0 sh -c "test -e $first || echo gone"
shows 'rows' cat disk/file
