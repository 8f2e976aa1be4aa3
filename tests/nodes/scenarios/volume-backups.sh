#!/bin/bash
# Backups of the data in volumes: the schedule, stock restic, verification, a full destination, the password and retention.

claim() { apply v1 PersistentVolumeClaim "$1, annotations: {${2:-}}" 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}'; }
volume() { field "pvc/$1" .spec.volumeName; }
status() { field "pv/$1" '.metadata.annotations.kontiki\.local/backup'; }
stock() { RESTIC_PASSWORD=$password restic --no-cache --quiet -r "$@"; }
# contents DIR: the checksum of all files in a directory.
contents() { find "$1" -type f -print0 | sort -z | xargs -0 cksum | cksum; }

claim first
claim second
claim cache 'kontiki.local/backup-interval: never'
claim third
# The pod appends each number to the first volume, and then to the second.
kubectl apply -f - >/dev/null <<'END'
apiVersion: v1
kind: Pod
metadata:
  name: writer
  annotations:
    pre.hook.backup.velero.io/command: '["sh", "-c", "echo pre >>/first/hooks"]'
    post.hook.backup.velero.io/command: '["sh", "-c", "echo post >>/first/hooks"]'
spec:
  nodeSelector: {kubernetes.io/hostname: agent-0}
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 1001, fsGroup: 2002}
  volumes:
  - {name: first, persistentVolumeClaim: {claimName: first}}
  - {name: second, persistentVolumeClaim: {claimName: second}}
  - {name: cache, persistentVolumeClaim: {claimName: cache}}
  - {name: third, persistentVolumeClaim: {claimName: third}}
  containers:
  - name: main
    image: busybox:1.36
    command:
    - sh
    - -c
    - |
      echo plain-as-day >/first/secret; chmod 640 /first/secret; ln -s /etc/shadow /first/link; n=0
      while :; do n=$((n + 1)); echo $n >>/first/log; usleep 10000; echo $n >>/second/log; done
    livenessProbe: {exec: {command: ['true']}, periodSeconds: 2, timeoutSeconds: 120, failureThreshold: 1}
    volumeMounts:
    - {name: first, mountPath: /first}
    - {name: second, mountPath: /second}
    - {name: cache, mountPath: /cache}
    - {name: third, mountPath: /third}
END
runs writer
first=$(volume first) second=$(volume second) cache=$(volume cache) third=$(volume third)
shows 'yes yes yes yes' field pv '.items[*].metadata.annotations.kontiki\.local/used'

# The keys have the password before the first backup, and a file of an earlier version gets it.
admin backup export-keys "$FOLDER/keys" >/dev/null
password=$(python3 -c 'import json; print(json.load(open("keys"))["volumePassword"])')
python3 -c 'import json; keys = json.load(open("keys")); del keys["volumePassword"]; print(json.dumps(keys))' | tee old-keys >renewed
admin backup export-keys "$FOLDER/renewed" >/dev/null
cmp keys renewed

shows '*the data in volumes is not backed up*' ends 0 admin backup schedule "$FOLDER/backups" --volumes-every never
shows '*4 volumes is not included*add --volumes' ends 0 admin backup create "$FOLDER/objects"
shows '*a restore has no data for default/first: its interval is never*' ends 0 admin backup verify "$FOLDER/objects"
test ! -e objects/volumes
test ! -e backups/volumes

# A failure is reported for the whole group while a volume is included, and the backup is repeated.
mkdir backups/volumes
touch "backups/volumes/$first"
shows '*every 1h*1 volume is not included*warning: a directory on the only server*' \
    ends 0 admin backup schedule "$FOLDER/backups" --every 10s --keep 10s --volumes-every 1h
shows '{"failure":"*Not a directory*' status "$third"
shows '*BackupFailed*Not a directory*' kubectl events --for pvc/second
shows '*kontiki_volume_backup_failing{namespace="default",persistentvolumeclaim="third"} 1*' kubectl get --raw /metrics
kubectl annotate pvc third kontiki.local/backup-interval=never >/dev/null
shows '' status "$third"
kubectl annotate pvc third kontiki.local/backup-interval- >/dev/null
rm "backups/volumes/$first"
for name in "$first" "$second" "$third"; do
    shows '{"last":*"isOnSameHost":false,"pauseMs":[1-9]*"server":"server-0"*' status "$name"
done
test ! -e "backups/volumes/$cache"
shows $'pre\npost' kubectl exec writer -- cat /first/hooks
! grep -rq plain-as-day backups/volumes || exit 1
shows "*$first   default/first *" admin backup list "$FOLDER/backups"

if has restic; then
    stock "backups/volumes/$first" restore latest --target first
    stock "backups/volumes/$second" restore latest --target second
    ahead=$(($(tail -n 1 first/data/log) - $(tail -n 1 second/data/log)))
    [[ $ahead = [01] ]]
    shows 'pre' cat first/data/hooks
    shows '1001 2002 640' stat -c '%u %g %a' first/data/secret
    shows '/etc/shadow' readlink first/data/link
    shows '*"namespace=default"*' stock "backups/volumes/$first" snapshots --json --tag scheduled,claim=first,node=agent-0
fi

# The password comes from the keys, from the backup of its Secret, or from the cluster.
for flags in '--keys keys --data-dir none' '--keys old-keys --data-dir none' ''; do
    # shellcheck disable=SC2086
    shows '*the data is whole in 3 backups of 3 volumes' ends 0 "$KONTIKI" backup verify backups $flags
done

# A command that runs while the pod is being replaced asks for each volume alone. The server adds the others of the pod.
kubectl -n kube-system apply -f - >/dev/null <<END
apiVersion: v1
kind: ConfigMap
metadata: {name: kontiki-volume-operation-alone, labels: {kontiki.local/volume-operation: backup}}
data:
  record: '{"kind": "backup", "namespace": "default", "claims": [{"name": "first"}], "destination": "$FOLDER/alone", "server": "1"}'
END
admin volume wait alone >/dev/null
PATIENCE=0 shows "$(printf '%s\n' "$first" "$second" "$third" | sort)" ls alone/volumes

# A full destination fails the command, and damages nothing.
mkdir small
mount -t tmpfs -o size=12m small small
trap 'finish || true; umount --lazy "$FOLDER/small"' EXIT
admin backup create "$FOLDER/small" >/dev/null
kubectl exec writer -- dd if=/dev/urandom of=/first/large bs=1M count=14 2>/dev/null
PATIENCE=0 shows '*the objects are saved, but not the data*the destination is full*' ends 1 admin backup create "$FOLDER/small"
kubectl exec writer -- rm /first/large
shows '*the data is whole in 3 backups of 3 volumes' ends 0 "$KONTIKI" backup verify small --keys keys
if has restic; then stock "small/volumes/$first" check --read-data; fi

# A hook that is required fails the backup, and the second hook still runs.
kubectl exec writer -- rm /first/hooks
kubectl annotate --overwrite pod writer pre.hook.backup.velero.io/{command=false,on-error=Fail} >/dev/null
PATIENCE=0 shows '*the pre hook of the pod default/writer failed*' ends 1 admin backup create "$FOLDER/small"
shows 'post' kubectl exec writer -- cat /first/hooks
PATIENCE=0 shows '*the objects are saved, but not the data*' ends 1 admin backup create "$FOLDER/failed"
PATIENCE=0 shows '*lacks the data of default/*' ends 10 admin backup verify "$FOLDER/failed"

# A backup ends with its command. A server waits for half a minute until it takes a silent command for dead.
operations() { kubectl -n kube-system get configmaps -l kontiki.local/volume-operation -o 'jsonpath={.items[*].data.record}'; }
kubectl annotate --overwrite pod writer pre.hook.backup.velero.io/{command='["sleep", "100"]',timeout=2m} >/dev/null
for signal in TERM ${KONTIKI_FULL:+KILL}; do
    remove -n kube-system configmaps -l kontiki.local/volume-operation
    "$KONTIKI" backup create "$FOLDER/ended" --name "${FOLDER##*/}" >/dev/null 2>&1 &
    shows '*"phase":"copying"*' operations
    kill "-$signal" $!
    shows '*"phase":"cancelled"*' operations
done
kubectl annotate pod writer pre.hook.backup.velero.io/command- >/dev/null
shows '0' field pod/writer '.status.containerStatuses[0].restartCount'

# Without the password, only a changed file is noticed.
pack=$(find "small/volumes/$second/data" -type f | sed -n 1p)
printf damage | dd of="$pack" bs=1 seek=20 conv=notrunc status=none
shows "*$second are not whole*" ends 10 "$KONTIKI" backup verify small --keys keys
shows "*${pack##*/} has a wrong checksum*" ends 10 "$KONTIKI" backup verify small --data-dir none
rm -r "small/volumes/$second/data"
shows "*$second*" ends 10 "$KONTIKI" backup verify small --keys keys
shows '*a missing file is not noticed*' ends 0 "$KONTIKI" backup verify small --data-dir none

# A missing or wrong password replaces nothing.
before=$(contents backups/volumes)
secret() { kubectl -n kube-system create secret generic kontiki-volume-backups --from-literal "password=$1" >/dev/null; }
remove -n kube-system secret/kontiki-volume-backups
PATIENCE=0 shows '*the password of the backups of volumes is missing*volumePassword*' ends 7 admin backup create "$FOLDER/backups"
secret wrong
PATIENCE=0 shows '*was written with other keys*' ends 1 admin backup create "$FOLDER/backups"
[ "$(contents backups/volumes)" = "$before" ]
remove -n kube-system secret/kontiki-volume-backups
secret "$password"

# A backup whose hook has failed is kept, and is no good one.
kubectl annotate pvc second third kontiki.local/backup-interval=never >/dev/null
kubectl annotate pod writer pre.hook.backup.velero.io/{command=false,on-error-} >/dev/null
admin backup create "$FOLDER/backups" >/dev/null
shows '*VolumeBackupFailing*default/first (the files are saved, but the pre hook*' admin status

# The scheduled backups of deleted volumes expire, and manual ones stay.
remove pod writer
remove pvc first second
shows "$(printf '%s\n' "$first" "$third" | sort)" ls backups/volumes
kinds() { "$KONTIKI" backup list backups --volumes --keys keys | awk 'NR > 1 {print $1, $5}' | sort | xargs; }
shows 'default/first manual default/third scheduled' kinds
shows '*the data is whole in 2 backups of 2 volumes' ends 0 "$KONTIKI" backup verify backups --keys keys

# The status reports a failed verification. The next backup uploads what the destination has lost.
rm -r "backups/volumes/$third/data"
PATIENCE=0 shows '*data is missing in 1 of 1 backups*' ends 10 "$KONTIKI" backup verify backups --keys keys
shows '*BackupDamaged*' admin status
kubectl annotate pvc third kontiki.local/backup-interval- >/dev/null
admin backup create "$FOLDER/backups" >/dev/null
shows '*BackupWarning*the destination has lost data*' kubectl events --for pvc/third
shows '*the data is whole in *' ends 0 "$KONTIKI" backup verify backups --keys keys
shows '!(*BackupDamaged*)' admin status

# After a leak, the backups continue in a repository that the leaked file does not open. Those from before can be restored.
mounts() { pod "$1" 'volumeMounts: [{name: data, mountPath: /data}]' "volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]"; }
mounts third
shows '' kubectl exec third -- sh -c 'echo before >/data/leak'
admin backup create "$FOLDER/leak" >/dev/null
earlier=$(echo "$FOLDER"/leak/*.json)
admin secrets rotate-key --replace-backup-key >/dev/null
admin backup export-keys "$FOLDER/new-keys" >/dev/null
kubectl exec third -- sh -c 'echo after >/data/leak'
admin backup create "$FOLDER/leak" >/dev/null
later=$(echo "leak/volumes/$third".*)
shows '*the data is whole in 2 backups of 1 volume' ends 0 "$KONTIKI" backup verify leak --keys new-keys
if has restic; then
    ! stock "$later" snapshots 2>/dev/null || exit 1
    password=$(python3 -c 'import json, sys; print(json.load(open("new-keys"))["volumePassword." + sys.argv[1]])' "${later##*.}")
    shows 'after' stock "$later" dump latest /data/leak
fi
admin restore --volumes pvc/third --from "$earlier" --at latest --into before >/dev/null
admin restore --volumes pvc/third --from "$FOLDER/leak" --at latest --into after >/dev/null
for name in before after; do mounts $name; done
for name in before after; do shows $name kubectl exec $name -- cat /data/leak; done

# The earlier repository goes once the later one covers the kept time, unless it has manual backups. That takes an interval.
if [ -n "${KONTIKI_FULL:-}" ]; then
    earlier() { "$KONTIKI" backup list backups --volumes --keys new-keys | awk -v name="$third" '$7 == name {print $5, $6}'; }
    PATIENCE=0 shows '*scheduled*' earlier
    kubectl annotate pvc third kontiki.local/backup-interval=1m >/dev/null
    PATIENCE=180 shows 'manual +([0-9a-f])' earlier
    rm "backups/volumes/$third/snapshots/"*
    shows '' find backups/volumes -name "$third"
    shows '*the data is whole in *' ends 0 "$KONTIKI" backup verify backups --keys new-keys
fi
