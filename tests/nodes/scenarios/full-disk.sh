#!/bin/bash
# A volume that is a plain directory fills the disk that it shares with the only server. The script has a cluster of its own,
# on a disk of 400 MiB.

# Hosts get an overlay of each file system of the machine outside /run, and must not depend on this one.
name=${FOLDER##*/}-2 disk=$(mktemp -d -p /run)
mount -t tmpfs -o size=400M none "$disk"
export XDG_DATA_HOME=$disk
leave() {
    local code=$?
    (exit "$code") || finish
    "$KONTIKI" local delete -q "$name"
    umount -l "$disk"
    rmdir "$disk"
}
trap leave EXIT
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
"$KONTIKI" local create "$name" --offline -q --api-port "$port" --image "$CACHE/images/busybox.tar" >/dev/null
export FOLDER=$XDG_DATA_HOME/kontiki/$name
export KUBECONFIG=$FOLDER/kubeconfig
cd "$FOLDER" || exit

# user NAME SIZE [FIELDS]: creates a claim, and a pod that has it in /d.
user() {
    apply v1 PersistentVolumeClaim "$1" "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: $2}}, ${3:-}}"
    pod "$1" 'volumeMounts: [{name: d, mountPath: /d}]' "volumes: [{name: d, persistentVolumeClaim: {claimName: $1}}]"
}
write() { kubectl create configmap "c$RANDOM$RANDOM"; }
free() { df --output=avail -m "$disk" | tail -n 1 | xargs; }
apply storage.k8s.io/v1 StorageClass plain \
    'provisioner: kontiki.local/directory, volumeBindingMode: WaitForFirstConsumer, parameters: {fsType: directory}'

# The excess is reported, and the pod is evicted when it endangers the store.
user slow 1Mi 'storageClassName: plain'
runs slow
kubectl exec slow -- dd if=/dev/zero of=/d/first bs=1M count=$(($(free) - 140)) status=none
shows '*The claim slow holds *, which exceeds its size of 1Mi*' kubectl events --for pod/slow
shows 'pvc-*=*' field node/server-0 '.metadata.annotations.kontiki\.local/oversized-volumes'
kubectl exec slow -- sh -c 'while dd if=/dev/zero bs=1M count=4 >>/d/second; do sleep 1; done' 2>/dev/null || true
shows 'Evicted' field pod/slow .status.reason
write >/dev/null

# The disk fills all the same, and the store refuses writes. Deleting the volume frees the space.
cat /dev/zero >"$(echo server-0/root/top/changes/var/lib/kontiki/volumes/pvc-*)/mount/data/third" 2>/dev/null || true
shows '*no space left*' write
remove pod/slow pvc/slow
eventually write
shows '' kubectl get pv -o name --ignore-not-found
[ "$(free)" -gt 128 ]

# A new image takes the space of deleted volumes, and not that of the store.
user first 100Mi
runs first
kubectl exec first -- dd if=/dev/zero of=/d/file bs=1M count=90 status=none
remove pod/first pvc/first
shows 'pvc-*' field node/server-0 '.metadata.annotations.kontiki\.local/deleted-volumes'
user second 100Mi
runs second
shows '' field node/server-0 '.metadata.annotations.kontiki\.local/deleted-volumes'

# Neither does a backup on the same disk.
kubectl exec second -- dd if=/dev/urandom of=/d/file bs=1M count=12 conv=fsync status=none
[ "$(free)" -le 136 ] || fallocate -l $(($(free) - 136))M "$disk/other"
PATIENCE=0 shows '*the objects are saved*backups leave 128 MiB*' ends 1 "$KONTIKI" backup create "$disk/backups" --name "$name"
