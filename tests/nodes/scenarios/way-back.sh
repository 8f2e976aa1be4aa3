#!/bin/bash
# An application with a pushed image and a volume goes back by each route, and each step is undone. Only the last part has a
# schedule of backups.

shop() { kubectl -n shop "$@"; }
# once PATTERN WORD…: runs a command of kontiki once, checks that it succeeds, and keeps its output in the file `said`.
once() {
    "$KONTIKI" "${@:2}" --local "${FOLDER##*/}" >said 2>&1 || { cat said >&2; false; }
    PATIENCE=0 shows "$1" cat said
}
undo_command() { sed -n 's/^undo: kontiki \(.*\) --local .*/\1/p' said; }
claim() { apply v1 PersistentVolumeClaim 'data, namespace: shop' "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: $1}}}"; }
# With the file /v/busy, the application writes once more when it is stopped.
application() {
    apply apps/v1 StatefulSet 'db, namespace: shop' "spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}},
        spec: {securityContext: {runAsUser: 1001}, volumes: [{name: v, persistentVolumeClaim: {claimName: data}}],
        containers: [{name: c, image: 'shop:1', volumeMounts: [{name: v, mountPath: /v}],
        command: [sh, -c, 'trap \"rm /v/busy && echo stopped >>/v/table; exit 0\" TERM; sleep 9999 & wait']}]}}}"
    eventually inside true
}
inside() { shop exec db-0 -- sh -c "$1"; }
has_data() { shows "$1" inside 'xargs </v/table'; }
volumes_are_gone() { shows '' kubectl get pv -o name; }
# archived: prints a time at which the archive had all earlier writes.
archived() {
    local name=mark-$RANDOM$RANDOM
    kubectl create configmap "$name" >/dev/null
    shows 'revision*' admin restore "configmap/$name" --at latest --dry-run
    date -u '+%F %T.%N UTC'
}

kubectl create namespace shop >/dev/null
once '*pushed*' image push -n shop --name shop:1 "$CACHE/images/busybox.tar"
claim 16Mi
application

# A backup that is chosen by its name has its own data, also if the volume was full.
inside 'echo good >/v/table; yes >/v/log || sync /v/log' 2>/dev/null
once 'backup *' backup create -q "$FOLDER/backups"
first=$(echo "$FOLDER"/backups/*.json)
inside 'rm /v/log; echo damaged >/v/table'
once 'backup *' backup create -q "$FOLDER/backups"
inside 'echo unsaved >/v/table; touch /v/busy'
shop create configmap later >/dev/null
once '*- configmaps/later*shop/data is restored*undo: kontiki restore --volumes*' restore --volumes -n shop --from "$first" --at Latest
has_data good

# The undo has what was written until the pod stopped, also after a crash, and a second one changes nothing.
read -ra undo < <(undo_command)
crash server-0
shows '*would be restored*which the node has kept*' admin "${undo[@]}" --dry-run
has_data good
once '*+ configmaps/later*which the node has kept*undo: *' "${undo[@]}"
has_data 'unsaved stopped'
once '*shop/data keeps its data*' "${undo[@]}"

# A tag that was pushed again goes back with its namespace. The node has kept the earlier image, and so the later one for the undo.
digest() { "$KONTIKI" image list -n shop -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["items"][0]["digest"])'; }
earlier=$(digest) moment=$(date -u +%FT%T.%NZ)
other_image
once '*pushed*' image push -n shop --name shop:1 other.tar
later=$(digest)
test "$later" != "$earlier"
once '*keeps its later image docker.io/library/shop:1*kontiki restore -n shop --at rev:*' revert -n shop statefulset/db --to "$moment"
once "*objects *history, rev:*image shop/docker.io/library/shop:1 *node server-0*${later:0:19}*undo: *" restore -n shop --at "$moment"
read -ra undo < <(undo_command)
test "$(digest)" = "$earlier"
once '*image shop/docker.io/library/shop:1 *node server-0*undo: *' "${undo[@]}"
test "$(digest)" = "$later"
once '*' restore -n shop --at "$moment"

# Data that is later than its backup, and has not changed since the moment, stays.
inside 'echo noon >/v/table; sleep 0.1'
once '*shop/data keeps its data, in which no file has changed*volume shop/data *present data*' restore --volumes -n shop --at "$(date -u +%FT%T.%NZ)"
has_data noon

# A claim that was created again gets the data that the node has kept of its predecessor, as often as it is asked for.
moment=$(date -u +%FT%T.%NZ)
remove -n shop statefulset/db pvc/data
volumes_are_gone
claim 16Mi
application
for _ in 1 2; do
    once '*volume shop/data *node server-0, old data*' restore --volumes -n shop pvc/data --at "$moment"
    has_data noon
    inside 'echo evening >/v/table'
done

# A claim that was created again is enlarged for its backup.
remove -n shop statefulset/db pvc/data
claim 4Mi
application
once '*shop/data is restored*shop/data is enlarged to 16Mi*' restore --volumes -n shop pvc/data --from "$first" --at latest
has_data good
inside 'rm /v/log; echo morning >/v/table'

# A verification misses the data of a volume in a copy of the backups.
once '*' backup schedule "$FOLDER/scheduled"
shows '*scheduled*' kubectl get pv -o 'jsonpath={.items[*].metadata.annotations.kontiki\.local/backup}'
inside 'echo afternoon >/v/table'
moment=$(archived)
mkdir partial
cp scheduled/*.* partial/
shows '*the backups of shop/data are missing*' ends 10 admin backup verify "$FOLDER/partial"

cp -R scheduled/volumes partial/
shows '*the backup of the pushed image shop/docker.io/library/shop:1 is missing*' ends 10 admin backup verify "$FOLDER/partial"
cp -R scheduled/images partial/
shows '*1 pushed image is whole' ends 0 admin backup verify "$FOLDER/partial"

# The same holds for the first manual backup in a directory, whose objects were recorded before its volumes.
once '*1 pushed image is included*' backup create -q "$FOLDER/single"
rm -r single/volumes
shows '*the backups of shop/data are missing*' ends 10 admin backup verify "$FOLDER/single"

# The schedule verifies its backups by itself.
once '*verified every 10s*' backup schedule --verify-every 10s
part=$(find scheduled/images -path '*/blobs/*' -type f -size +100k | sed -n 1p)
cp "$part" whole
printf damage | dd of="$part" bs=1 seek=99 conv=notrunc status=none
shows '*BackupDamaged*other content than was written*' admin status
cp whole "$part"
shows '!(*BackupDamaged*)' admin status
once '*not verified*' backup schedule --verify-every never

# The restore of a lost cluster names the images that it cannot bring back.
once '*' backup export-keys keys
once '*image shop/docker.io/library/shop:1 *backup *' restore --cluster --from scheduled --keys keys --at latest --dry-run
rm -r partial/images
once '*lacks its pushed image docker.io/library/shop:1*' restore --cluster --from partial --keys keys --at latest --dry-run

# The node has kept the exact data of the moment, and the image.
remove namespace shop
volumes_are_gone
once '*shop/data comes back with the data that its node has kept*' restore --volumes -n shop --at "$moment"
has_data afternoon

# Data that has changed after the moment is replaced by its backup, and is not lost.
inside 'touch /v/busy'
remove namespace shop
volumes_are_gone
once '*shop/data is restored*undo: *' restore --volumes -n shop --at "$moment"
read -ra undo < <(undo_command)
has_data morning
once '*which the node has kept*' "${undo[@]}"
has_data 'afternoon stopped'

# An undelete brings the image back too, and can be repeated for what was deleted before the namespace.
moment=$(archived)
remove -n shop statefulset/db
remove namespace shop
once '!(*statefulset/db*)' undelete namespace/shop
once '*statefulset/db created*' undelete namespace/shop --at "$moment"
has_data 'afternoon stopped'

# When the node keeps nothing, the image comes from its backup, and the undelete names the command for the data.
once '*' config set deleted-volumes-age=0
remove namespace shop
shows '' field node/server-0 '.metadata.annotations.kontiki\.local/kept-copies'
shows '*"nodes":[]*' kubectl -n kube-system get configmaps -l kontiki.local/image -o 'jsonpath={.items[*].data.record}'
once '*gets a new, empty volume*image shop/docker.io/library/shop:1 *backup *' undelete namespace/shop
read -ra advice < <(sed -n 's/.*gets its backup of .* with: kontiki //p' said)
shows '*shop:1*server-0*' "$KONTIKI" image list -n shop
once '*shop/data is restored*' "${advice[@]}"
has_data '@(morning|afternoon stopped)'

# An undo whose data has expired is refused, although the volume has a backup.
once '*' backup create -q "$FOLDER/before-expiry"
inside 'echo expired >/v/table'
once '*shop/data is restored*undo: *' restore --volumes -n shop pvc/data --from "$FOLDER/before-expiry" --at latest
read -ra undo < <(undo_command)
has_data '@(morning|afternoon stopped)'
inside 'echo night >/v/table'
shows '' field node/server-0 '.metadata.annotations.kontiki\.local/kept-copies'
PATIENCE=0 shows '*server-0 no longer reports that data*pvc/data --at 2*' ends 7 admin "${undo[@]}"
has_data night

# A claim that is deleted during a backup is named, and does not fail it. The command is held until the claim is gone.
once '*' backup schedule --off
shop annotate pod db-0 pre.hook.backup.velero.io/{command='["sh", "-c", "touch /v/hook; sleep 999"]',timeout=5m,on-error=Fail} >/dev/null
"$KONTIKI" backup create "$FOLDER/last" --local "${FOLDER##*/}" >said 2>&1 &
shows '*"kind":"backup"*' kubectl -n kube-system get configmaps -l kontiki.local/volume-operation -o 'jsonpath={.items[*].data.record}'
eventually inside 'test -e /v/hook'
kill -STOP $!
remove -n shop statefulset/db pvc/data
kill -CONT $!
wait $! || { cat said >&2; false; }
PATIENCE=0 shows '*! shop/data was deleted during the backup*' cat said
