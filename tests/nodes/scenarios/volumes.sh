#!/bin/bash
# Volumes of the default class while their claims and policies change, and their data after a deletion.

# claim NAME [VOLUME]
claim() { apply v1 PersistentVolumeClaim "$1" "spec: {volumeName: '${2:-}', accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}"; }
# job NAME NODE SECURITY COMMAND CLAIM…: creates a pod that is not root, with each claim in /CLAIM.
job() {
    local name mounts='' volumes=''
    for name in "${@:5}"; do
        mounts+="{name: $name, mountPath: /$name}, " volumes+="{name: $name, persistentVolumeClaim: {claimName: $name}}, "
    done
    apply v1 Pod "$1" "spec: {restartPolicy: Never, nodeSelector: {kubernetes.io/hostname: $2}, securityContext: {runAsUser: 1001, $3},
      volumes: [$volumes], containers: [{name: main, image: 'busybox:1.36', command: [sh, -c, '$4'], volumeMounts: [$mounts]}]}"
}
ended() { shows 'Succeeded' field "pod/$1" .status.phase; }
volume() { field "pvc/$1" .spec.volumeName; }
# files HOST FOLDER: the files in the volumes that match the pattern of the folder. debugfs reads the images that are not mounted.
files() {
    # shellcheck disable=SC2016
    on "$1" find /var/lib/kontiki/volumes -type f -path "*/volumes/$2/*" '(' -path '*/mount/data/*' -printf '%f\n' -o -name image \
        -exec sh -c 'mountpoint -q "${0%/*}/mount" || debugfs -R "ls -p /data" "$0" 2>/dev/null | cut -d/ -f6 | grep "^[a-z]"' '{}' ';' ')' |
        sort | xargs
}
# shellcheck disable=SC2016
WRITE='for d in $(cd /; ls -d c-*); do echo $d >/$d/${d#c-}; done; stat -c %g /c-*/* | uniq'

"$KONTIKI" config set volume-backup-interval=never >/dev/null
for name in moved rescued reversed undeleted lost spared; do claim "c-$name"; done
job far agent-0 'fsGroup: 2002' "$WRITE" c-moved c-rescued c-reversed c-undeleted
job near server-0 'runAsGroup: 7' "$WRITE" c-lost c-spared
ended far
ended near
shows '2002' kubectl logs far
shows '7' kubectl logs near
moved=$(volume c-moved) rescued=$(volume c-rescued) reversed=$(volume c-reversed) undeleted=$(volume c-undeleted)
lost=$(volume c-lost) spared=$(volume c-spared)
shows 'yes yes yes yes yes yes' field pv '.items[*].metadata.annotations.kontiki\.local/used'
admin backup create "$FOLDER/backups" >/dev/null
remove pod far near

# One edit reserves a released volume for another claim, and restores its policy.
change "pv/$moved" '{persistentVolumeReclaimPolicy: Retain}'
remove pvc c-moved
shows 'Released' field "pv/$moved" .status.phase
change "pv/$moved" '{persistentVolumeReclaimPolicy: Delete, claimRef: {name: next, uid: null, resourceVersion: null}}'
shows 'Available' field "pv/$moved" .status.phase
claim next "$moved"

# While the node is away, it is told to delete three volumes. One is retained after that, and one was deleted before its claim.
cluster pause agent-0
remove pv "$reversed" --wait=false
remove pvc c-rescued c-reversed c-undeleted c-lost c-spared
shows 'pvc-*,pvc-*,pvc-*' field node/agent-0 '.metadata.annotations.kontiki\.local/unused-volumes'
change "pv/$rescued" '{persistentVolumeReclaimPolicy: Retain, claimRef: null}'
claim rescuer "$rescued"
cluster resume agent-0
shows '' kubectl get pv "$reversed" "$undeleted" "$lost" "$spared" --ignore-not-found
shows 'moved rescued' files agent-0 'pvc-*'
shows 'reversed undeleted' files agent-0 '.deleted.*'
# The first version of a new Node object names this data, so that an undelete finds it at any moment.
since=$(field node/agent-0 .metadata.resourceVersion)
kubectl delete node agent-0 >/dev/null
registered() { kubectl get --raw "/api/v1/nodes?watch=1&timeoutSeconds=1&resourceVersion=$since" | grep '"type":"ADDED"'; }
shows '*"kontiki.local/deleted-volumes":"pvc-*' registered
"$KONTIKI" undelete pvc/c-undeleted >/dev/null
job reader agent-0 '' 'cat /next/* /rescuer/* /c-undeleted/*' next rescuer c-undeleted
shows $'c-moved\nc-rescued\nc-undeleted' kubectl logs reader

# Under disk pressure, deleted data goes, but not that of a restored claim that no pod has used yet.
shows '*+ persistentvolumeclaims/c-spared*+ persistentvolumes/*' admin restore persistentvolumeclaim/c-spared --at latest
shows 'lost' files server-0 ".deleted.${lost}_*"
configure 'evictionHard: {nodefs.available: 1Ei}'
shows 'spared' files server-0 '*'
configure ''
"$KONTIKI" config set deleted-volumes-age=0 >/dev/null

# A pod does not start with an empty directory in place of lost data, until the user takes the step in its event.
shows '*no longer has its data*backups do not contain it*' admin restore persistentvolumeclaim/c-lost --at latest
job again server-0 '' 'ls /c-lost /c-spared | xargs' c-lost c-spared
shows '*no longer on this node*' kubectl events --for pod/again
step=$(kubectl events --for pod/again | grep -o 'kubectl annotate .*' | sed -n 1p)
$step >/dev/null
shows '/c-lost: /c-spared: spared' kubectl logs again
shows 'moved rescued undeleted' files agent-0 '*'
shows '' kubectl get events -o name --field-selector type=Warning,involvedObject.kind=PersistentVolumeClaim
