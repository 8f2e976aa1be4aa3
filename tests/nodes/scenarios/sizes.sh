#!/bin/bash
# A volume of the default class has its size, grows while it is used, and keeps its data when its host restarts or its disk
# is full. The volumes are on a small disk of their own, with xfs and sectors of 4 KiB unless KONTIKI_TEST_DISK names others.

ROOT=/var/lib/kontiki/volumes
# claim NAME SIZE [FIELDS]
claim() { apply v1 PersistentVolumeClaim "$1" "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: $2}}, ${3:-}}"; }
# user NAME: creates a pod that is not root, with the claim of its name in /d.
user() {
    pod "$1" 'volumeMounts: [{name: d, mountPath: /d}]' \
        "securityContext: {runAsUser: 1001}, volumes: [{name: d, persistentVolumeClaim: {claimName: $1}}]"
}
# write POD FILE MIB
write() { kubectl exec "$1" -- dd if=/dev/urandom of="/d/$2" bs=1M count="$3" conv=fsync 2>&1; }
sum() { kubectl exec "$1" -- md5sum "/d/$2"; }
metric() {
    kubectl get --raw /api/v1/nodes/server-0/proxy/metrics |
        awk -v name="kubelet_volume_stats_$1{namespace=\"default\",persistentvolumeclaim=\"$2\"}" '$1 == name { print int($2 / 1048576) }'
}
copy() { echo "$ROOT/$(field "pvc/$1" .spec.volumeName)_first"; }
devices() { grep -ls "$1" /sys/block/loop*/loop/backing_file | wc -l; }
holes() { on server-0 stat -c '%s %b' "$1" | awk '{ print ($1 > $2 * 512 ? $1 - $2 * 512 : 0) }'; }
# The running node may record the empty mount point first, so the disk needs the consent.
plug() {
    on server-0 sh -ec "mkdir -p $ROOT; loop=\$(losetup --find --show --sector-size $sector $FOLDER/disk); mount \$loop $ROOT; losetup -d \$loop"
    on server-0 touch $ROOT/.kontiki-new
}

IFS=- read -r kind sector <<<"${KONTIKI_TEST_DISK:-xfs-4096}"
truncate -s 1G disk
case $kind in
    ext4) mkfs.ext4 -q -m 0 -b 4096 disk ;;
    xfs) mkfs.xfs -q -s "size=$sector" disk ;;
    btrfs) mkfs.btrfs -q --mixed disk >/dev/null ;;
esac
plug
apply storage.k8s.io/v1 StorageClass xfs 'provisioner: kontiki.local/directory, volumeBindingMode: WaitForFirstConsumer,
  allowVolumeExpansion: true, parameters: {fsType: xfs}, mountOptions: [noatime]'
claim small 20Mi
claim growing 200Mi 'storageClassName: xfs'
user small
user growing
runs small
runs growing
small=$(copy small) growing=$(copy growing)

shows '*noatime*' kubectl exec growing -- grep ' /d ' /proc/mounts

# A volume has an inode for each 4 KiB. The status names one whose empty files have used them up.
kubectl exec small -- sh -c 'mkdir /d/empty; cd /d/empty; seq 9000 | xargs touch 2>/dev/null; [ -e 5120 ] && [ ! -e 9000 ]'
shows '*default/small (its files have taken nearly all inodes)*' admin status
kubectl exec small -- rm -r /d/empty

# The size is a limit, and the figures are those of the volume.
write small kept 19 >/dev/null
shows '*No space left on device*' write small more 5
shows '2[0-3]' metric used_bytes small
shows '0' metric available_bytes small
shows '*warning VolumeFull*default/small (no space left)*' admin status
shows '*pvc-*=*' field node/server-0 '.metadata.annotations.kontiki\.local/oversized-volumes'
kubectl exec small -- rm /d/more
kept=$(sum small kept)

# xfs grows while it is used. ext4 does so too, or with the next pod if the kernel refuses.
change pvc/growing '{resources: {requests: {storage: 300Mi}}}'
shows '300Mi' field pvc/growing .status.capacity.storage
shows '3[0-3][0-9]' metric available_bytes growing
change pvc/small '{resources: {requests: {storage: 40Mi}}}'
shows '40Mi' field "pv/$(field pvc/small .spec.volumeName)" .spec.capacity.storage
# The next pod arrives while its predecessor is still terminating, as in a Deployment.
pod slow 'volumeMounts: [{name: d, mountPath: /d}], lifecycle: {preStop: {sleep: {seconds: 4}}}' \
    'volumes: [{name: d, persistentVolumeClaim: {claimName: small}}]'
runs slow
remove pod small
kubectl delete pod slow --wait=false >/dev/null
user small
runs small
shows '40Mi' field pvc/small .status.capacity.storage
[ "$(kubectl exec small -- stat -f -c %c /d)" -gt 10240 ]
write small more 20 >/dev/null
kubectl exec small -- rm /d/more

# A full disk takes nothing from the volumes, not even after fstrim. An undeleted volume waits for its space.
on server-0 fstrim "$small/mount" || echo "the loop device has no discards"
shows '0' holes "$small/image"
claim late 20Mi
user late
runs late
late=$(field pvc/late .spec.volumeName)
kubectl exec late -- sh -c 'echo precious >/d/file'
remove pod/late pvc/late
shows '' kubectl get pv "$late" -o name --ignore-not-found
shows '0' devices "$late"
# The node has done this already, unless its loop device has no discards.
on server-0 sh -c "fallocate --dig-holes $ROOT/.deleted.$late*/image"
"$KONTIKI" undelete pvc/late >/dev/null
shows '*No space left on device*' on server-0 sh -c "fallocate -l 2G $ROOT/other; cat /dev/zero >>$ROOT/other"
user late
refusal='not enough space on the node'
# A full btrfs cannot even rename the directory back.
[ "$kind" != btrfs ] || refusal="@($refusal|No space left on device)"
shows "*$refusal*" kubectl events --for pod/late
write small more 20 >/dev/null
write growing file 30 >/dev/null
more=$(sum small more) file=$(sum growing file)

# The host stops without unmounting anything, and frees its loop devices. It continues with the copies on a larger disk.
cluster kill server-0 --containers
umount ns/server-0
shows '0' devices "${small##*/}"
shows '0' devices "$FOLDER/disk"
unshare --mount sh -ec "mkdir look; mount -o loop disk look; rm look/other
    e2fsck -fn look/${small##*/}/image >/dev/null; xfs_repair -nf look/${growing##*/}/image >/dev/null 2>&1
    mkdir -p server-0/root/top/changes$ROOT; cp -a --sparse=always look/pvc-* \$(ls -d look/.deleted.* 2>/dev/null) server-0/root/top/changes$ROOT"
cluster restart server-0
shows "*serves no built-in volume*nothing is mounted at $ROOT*.kontiki-new*" admin status
shows "*nothing is mounted at $ROOT*" kubectl events --for pod/late
on server-0 touch $ROOT/.kontiki-new
shows "$kept" sum small kept
shows "$more" sum small more
shows "$file" sum growing file
shows '1' devices "${small##*/}"
shows 'precious' kubectl exec late -- cat /d/file

# A damaged image keeps its pod from starting.
remove pod small
shows '0' devices "${small##*/}"
on server-0 dd if=/dev/zero of="$small/image" bs=4k count=2 conv=notrunc status=none
user small
shows '*FailedMount*image*' kubectl events --for pod/small
