#!/bin/bash
# A volume of a storage driver moves between two nodes. This script acts as the driver's controller.

for host in agent-0 server-0; do serve "$host" storage "$host" "$FOLDER/disks"; done
driver=$!
shows 'id-agent-0' field csinode/agent-0 '.spec.drivers[0].nodeID'
shows '7' field csinode/server-0 '.spec.drivers[0].allocatable.count'
shows 'node/agent-0' kubectl get node -l test.io/rack=agent-0 -o name
apply storage.k8s.io/v1 CSIDriver test.io 'spec: {podInfoOnMount: true, fsGroupPolicy: File,
  volumeLifecycleModes: [Persistent, Ephemeral], tokenRequests: [{audience: vault}]}'
apply v1 Secret disk 'stringData: {key: sesame}'
apply v1 PersistentVolume disk 'spec: {capacity: {storage: 1Ki}, accessModes: [ReadWriteOnce], mountOptions: [noatime],
  csi: {driver: test.io, volumeHandle: one, nodeStageSecretRef: {namespace: default, name: disk}}}'
claim() {
    apply v1 PersistentVolumeClaim "$1" "spec: {volumeName: $1, storageClassName: '', accessModes: [ReadWriteOnce],
      resources: {requests: {storage: 1Ki}}, ${2:-}}"
}
claim disk
# user NAME NODE SOURCE
user() {
    pod "$1" 'volumeMounts: [{name: data, mountPath: /data}]' \
        "nodeName: $2, securityContext: {runAsUser: 5, fsGroup: 42}, volumes: [{name: data, $3}]"
}
attach() {
    shows "$1" field volumeattachments '.items[*].spec.nodeName'
    kubectl patch "$(kubectl get volumeattachments -o name)" --subresource status \
        -p '{"status": {"attached": true, "attachmentMetadata": {"lun": "3"}}}' >/dev/null
}

# Two pods of a node share the staged volume. Another node has to wait.
user writer server-0 'persistentVolumeClaim: {claimName: disk}'
attach server-0
runs writer
kubectl exec writer -- sh -c 'echo kept >/data/file'
# Velero and the drivers of Ceph search for these paths.
shows 'kept' on server-0 cat "/var/lib/kubelet/pods/$(field pod/writer .metadata.uid)/volumes/kubernetes.io~csi/disk/mount/file"
on server-0 test -d "/var/lib/kubelet/plugins/kubernetes.io/csi/test.io/$(printf one | sha256sum | cut -c -64)/globalmount"
user reader server-0 'persistentVolumeClaim: {claimName: disk, readOnly: true}'
shows '*Read-only file system*' kubectl exec reader -- touch /data/file
user far agent-0 'persistentVolumeClaim: {claimName: disk}'
shows '*Multi-Attach error for volume "disk"*' kubectl events --for pod/far

# After a crash, the agent mounts nothing again, enlarges the volume, and releases it after the last pod.
kubectl patch pv disk -p '{"spec": {"capacity": {"storage": "2Ki"}}}' >/dev/null
kubectl patch pvc disk --subresource status \
    -p '{"status": {"conditions": [{"type": "FileSystemResizePending", "status": "True"}]}}' >/dev/null
crash server-0
shows '2Ki' field pvc/disk .status.capacity.storage
remove pod writer
shows 'kept' kubectl exec reader -- cat /data/file
remove pod reader
shows 'stage 3 sesame noatime
publish writer rw inline=false
publish reader ro inline=false
expand 2048
unpublish
unpublish
unstage' cat server-0.calls
attach agent-0
shows 'kept' kubectl exec far -- cat /data/file
shows '' field node/server-0 .status.volumesInUse

# A second volume of the same disk shares the attachment and the staged volume, also within one pod.
apply v1 PersistentVolume copy 'spec: {capacity: {storage: 1Ki}, accessModes: [ReadWriteOnce], csi: {driver: test.io, volumeHandle: one}}'
claim copy
pod both 'volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}]' \
    'nodeName: agent-0, volumes: [{name: a, persistentVolumeClaim: {claimName: copy}}, {name: b, persistentVolumeClaim: {claimName: disk}}]'
shows $'kept\nkept' kubectl exec both -- cat /a/file /b/file

# The object of the node is deleted. The result is checked below, when the agent has noticed that.
attachment=$(field volumeattachments '.items[*].metadata.uid') range=$(field node/agent-0 .spec.podCIDR)
remove node agent-0

# A pod does not end while the driver of its inline volume is absent, and the data is not touched.
user inline server-0 'csi: {driver: test.io}'
shows '' kubectl exec inline -- touch /data/own
kill "$driver"
shows '' field csinode/server-0 '..drivers[*].name'
remove pod inline --wait=false
shows '*driver name test.io not found*' cat server-0/kontiki.log
kubectl get pod inline >/dev/null
serve server-0 storage server-0 "$FOLDER/disks"
remove pod inline --ignore-not-found
shows $'publish inline rw inline=true\nunpublish' tail -n 2 server-0.calls
test -e disks/csi-*/own

# A block device of a node.
mknod device b 7 250
apply v1 PersistentVolume raw "spec: {capacity: {storage: 1Ki}, accessModes: [ReadWriteOnce], volumeMode: Block,
  local: {path: $FOLDER/device},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: test.io/rack, operator: Exists}]}]}}}"
claim raw 'volumeMode: Block'
pod raw 'volumeDevices: [{name: raw, devicePath: /dev/raw}]' 'volumes: [{name: raw, persistentVolumeClaim: {claimName: raw}}]'
shows 'block special file 7 fa' kubectl exec raw -- stat -c '%F %t %T' /dev/raw
user mistaken server-0 'persistentVolumeClaim: {claimName: raw}'
shows '*has volumeMode Block, but is specified in volumeMounts*' kubectl events --for pod/mistaken

# NFS, with a program in the place of mount.nfs that mounts a directory.
mkdir export
printf '#!/bin/sh\necho "$1 $3 $4" >%s/export/words; mount --bind %s/export "$2"\n' "$FOLDER" "$FOLDER" >mount.nfs
on server-0 install "$FOLDER/mount.nfs" /sbin/mount.nfs
user remote server-0 'nfs: {server: files.example, path: /home, readOnly: true}'
shows 'files.example:/home -o ro' kubectl exec remote -- cat /data/words
remove pod remote
test -e export/words

# A local directory has its mount options and its group, Secrets are in memory, and a mount in a pod's directory is spared.
mkdir directory foreign && touch foreign/file
kubectl apply -f - >/dev/null <<END
{apiVersion: v1, kind: PersistentVolume, metadata: {name: directory, annotations: {pv.beta.kubernetes.io/gid: '77'}},
 spec: {capacity: {storage: 1Ki}, accessModes: [ReadWriteOnce], mountOptions: [noexec, nodiratime], local: {path: $FOLDER/directory},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}}}
END
claim directory
pod options 'volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}, {name: c, mountPath: /c}]' \
    'nodeName: server-0, volumes: [{name: a, persistentVolumeClaim: {claimName: directory}}, {name: b, secret: {secretName: disk}},
    {name: c, projected: {sources: [{secret: {name: disk}}]}}]'
shows '*noexec*nodiratime*' on server-0 grep 'local-volume/directory ' /proc/mounts
shows '2' kubectl exec options -- grep -c ' /[bc] tmpfs ' /proc/mounts
shows '* 77*' kubectl exec options -- id -G
own=/var/lib/kubelet/pods/$(field pod/options .metadata.uid)
on server-0 sh -c "mkdir $own/foreign && mount --bind $FOLDER/foreign $own/foreign"
remove pod options
shows 'gone' on server-0 sh -c "test -e $own || echo gone"
test -e foreign/file

# The node has registered again with its range, its driver and its volume, and the pod has not noticed anything.
shows "$range agent-0 *^one *^one" field node/agent-0 \
    '.spec.podCIDR} {.metadata.labels.test\.io/rack} {.status.volumesInUse[*]} {.status.volumesAttached[*].name'
uid=$(field node/agent-0 .metadata.uid)
shows "$uid id-agent-0" field csinode/agent-0 '.metadata.ownerReferences[0].uid} {.spec.drivers[0].nodeID'
shows "$uid" kubectl get lease agent-0 -n kube-node-lease -o 'jsonpath={.metadata.ownerReferences[0].uid}'
shows "$attachment" field volumeattachments '.items[*].metadata.uid'
shows 'kept' kubectl exec far -- cat /data/file
shows '0' field pod/far '..restartCount'

# The volume leaves a node that is switched off, although the node has reported it as in use.
cluster kill --containers agent-0
kubectl patch node agent-0 --subresource status -p '{"status": {"conditions": [{"type": "Ready", "status": "False"}]}}' >/dev/null
kubectl taint node agent-0 node.kubernetes.io/out-of-service=off:NoExecute >/dev/null
shows '' kubectl get volumeattachments -o name
