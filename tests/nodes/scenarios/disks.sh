#!/bin/bash
# Volumes of the types iscsi, fc and flexVolume. A loop device is the disk, and scripts stand in for iscsiadm and a driver.

truncate -s 16M disk
loop=$(losetup --find --show disk)
# The device goes when it is closed.
exec 9<"$loop"
losetup -d "$loop"
link=/dev/disk/by-path/ip-storage.example:3260-iscsi-iqn.2001-04.com.example:a-lun-3
cat >iscsiadm <<END
#!/bin/sh
echo "\$*" >>$FOLDER/\$(hostname).calls
case \$* in *--login) ln -sf $loop $link ;; *--logout) rm -f $link ;; esac
END
for host in server-0 agent-0; do
    on "$host" install "$FOLDER/iscsiadm" /usr/sbin/iscsiadm
    on "$host" sh -c 'mkdir -p /dev/disk && mount -t tmpfs tmpfs /dev/disk && mkdir /dev/disk/by-path /dev/disk/by-id'
done
# user NAME NODE SOURCE
user() {
    pod "$1" 'volumeMounts: [{name: data, mountPath: /data}]' \
        "nodeName: $2, securityContext: {runAsUser: 5, fsGroup: 42}, volumes: [{name: data, $3}]"
}

# An empty disk is formatted, unless it is read-only.
target='targetPortal: storage.example, iqn: "iqn.2001-04.com.example:a", lun: 3'
user reader server-0 "iscsi: {$target, readOnly: true}"
shows '*has no file system, and a read-only volume is not formatted*' kubectl events --for pod/reader
remove pod reader
apply v1 Secret chap 'stringData: {node.session.auth.username: shop, node.session.auth.password: sesame}'
apply v1 PersistentVolume disk "spec: {capacity: {storage: 16Mi}, accessModes: [ReadWriteOnce], mountOptions: [noatime],
  iscsi: {$target, chapAuthSession: true, secretRef: {namespace: default, name: chap}}}"
apply v1 PersistentVolumeClaim disk "spec: {volumeName: disk, storageClassName: '', accessModes: [ReadWriteOnce],
  resources: {requests: {storage: 1Mi}}}"
for name in first second; do user "$name" server-0 'persistentVolumeClaim: {claimName: disk}'; done
shows '' kubectl exec first -- sh -c 'echo kept >/data/file'
shows 'kept' kubectl exec second -- cat /data/file
shows '*ext4 rw,noatime*' kubectl exec first -- grep /data /proc/mounts
grep -q 'node.session.auth.password -v sesame' server-0.calls

# Another node gets the disk when the last pod has ended, also through another volume, and after a crash of the agent.
apply v1 PersistentVolume copy "spec: {capacity: {storage: 16Mi}, accessModes: [ReadWriteOnce], iscsi: {$target}}"
apply v1 PersistentVolumeClaim copy "spec: {volumeName: copy, storageClassName: '', accessModes: [ReadWriteOnce],
  resources: {requests: {storage: 1Mi}}}"
user third agent-0 'persistentVolumeClaim: {claimName: copy}'
shows '*Multi-Attach error*' kubectl events --for pod/third
remove pod first
on server-0 test -e "$link"
test ! -e agent-0.calls
crash server-0
# An open file keeps the file system alive after it is unmounted.
exec 8<"/proc/$(cat server-0/kontiki.pid)/root$(on server-0 findmnt -nfo TARGET "$loop")/file"
remove pod second --wait=false
shows "*$loop is still in use on the node*" cat server-0/kontiki.log
test ! -e agent-0.calls
exec 8<&-
remove pod second --ignore-not-found
on server-0 test ! -e "$link"
shows 'kept' kubectl exec third -- cat /data/file
remove pod third
shows '' kubectl get volumeattachments -o name

# The file system itself refuses a second host, however a pod names the disk. A second device stands for that host's view.
dumpe2fs -h "$loop" 2>/dev/null | grep -E '^Filesystem features:.* mmp ' >/dev/null
if [ -n "${KONTIKI_FULL:-}" ]; then
    other=$(losetup --find --show --direct-io=on disk)
    exec 7<"$other"
    losetup -d "$other"
    on agent-0 ln -s "$other" /dev/disk/by-id/scsi-other
    user holder server-0 "iscsi: {$target}"
    shows 'kept' kubectl exec holder -- cat /data/file
    user intruder agent-0 'fc: {wwids: [other]}'
    shows "*$other may be mounted on another host*" kubectl events --for pod/intruder
    exec 7<&-
    remove pod intruder holder
fi

# Each tool would wait 11 seconds for other hosts, so the disk gets a file system without that protection.
mkdir files
echo kept >files/file
mkfs.ext4 -qF -d files "$loop"

# The same disk through Fibre Channel. It is not mounted with an error that needs a decision, and is repaired otherwise.
on agent-0 ln -s "$loop" /dev/disk/by-path/pci-0000:41:00.0-fc-0x500a0982991b8dc5-lun-1
printf 'unlink file\nssv state 0\n' | debugfs -w -f - "$loop" >/dev/null 2>&1
user damaged agent-0 'fc: {targetWWNs: [500A0982991B8DC5], lun: 1}'
shows "*'fsck' found errors on device $loop but could not correct them*" kubectl events --for pod/damaged
remove pod damaged
e2fsck -fy "$loop" >/dev/null 2>&1 || [ $? = 1 ]
printf 'ln lost+found/%s file\nunlink lost+found/%s\nsif file links_count 5\nssv state 0\n' '#12' '#12' |
    debugfs -w -f - "$loop" >/dev/null 2>&1
user repaired agent-0 'fc: {targetWWNs: [500A0982991B8DC5], lun: 1}'
shows '1' kubectl exec repaired -- stat -c %h /data/file
remove pod repaired
user fibre agent-0 'fc: {targetWWNs: [500A0982991B8DC5], lun: 1, readOnly: true}'
shows 'kept' kubectl exec fibre -- cat /data/file
remove pod fibre

# A local device is formatted only without a signature. Its file system is shared by a writer and a reader, and grows.
apply v1 PersistentVolume device "spec: {capacity: {storage: 16Mi}, accessModes: [ReadWriteOnce], local: {path: $loop},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}"
apply v1 PersistentVolumeClaim device "spec: {volumeName: device, storageClassName: '', accessModes: [ReadWriteOnce],
  resources: {requests: {storage: 1Mi}}}"
dd if=/dev/zero of="$loop" bs=1M count=16 conv=fsync status=none
printf '\0\0\2\0\203\0\0\0\0\10\0\0\0\10\0\0' | dd of="$loop" bs=1 seek=446 status=none
printf '\125\252' | dd of="$loop" bs=1 seek=510 conv=fsync status=none
before=$(cksum <"$loop")
shows '16Mi' field pvc/device .status.capacity.storage
user partitioned server-0 'persistentVolumeClaim: {claimName: device}'
shows '*mount failed*' kubectl events --for pod/partitioned
remove pod partitioned
test "$(cksum <"$loop")" = "$before"
dd if=/dev/zero of="$loop" bs=512 count=1 conv=fsync status=none
printf '#!/bin/sh\necho "$1" >%s/resized\n' "$FOLDER" >resize2fs
on server-0 install "$FOLDER/resize2fs" /usr/sbin/resize2fs
change pv/device '{capacity: {storage: 32Mi}}'
user formatter server-0 'persistentVolumeClaim: {claimName: device}'
shows '' kubectl exec formatter -- sh -c 'echo local >/data/file'
user visitor server-0 'persistentVolumeClaim: {claimName: device, readOnly: true}'
shows $'local\n*Read-only file system*' kubectl exec visitor -- sh -c 'cat /data/file; touch /data/file 2>&1'
shows '32Mi' field pvc/device .status.capacity.storage
test "$(cat resized)" = "$loop"
remove pod formatter visitor

mkdir flex
cat >driver <<END
#!/bin/sh
case \$1 in mount) echo "\$3" >$FOLDER/flex/options; mount --bind $FOLDER/flex "\$2" ;; unmount) umount "\$2"; touch $FOLDER/unmounted ;; esac
echo '{"status": "Success", "capabilities": {"attach": false}}'
END
on server-0 install -D "$FOLDER/driver" /usr/libexec/kubernetes/kubelet-plugins/volume/exec/example.com~own/own
apply v1 Secret own 'type: example.com/own, stringData: {key: sesame}'
user flex server-0 'flexVolume: {driver: example.com/own, options: {size: small}, secretRef: {name: own}}'
user foreign server-0 'flexVolume: {driver: example.com/own, secretRef: {name: chap}}'
shows '*"kubernetes.io/pod.name":"flex"*"kubernetes.io/secret/key":"c2VzYW1l"*"size":"small"*' kubectl exec flex -- cat /data/options
shows '*must have the type "example.com/own"*' kubectl events --for pod/foreign
remove pod flex foreign
test -e unmounted
