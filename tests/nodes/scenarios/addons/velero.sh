#!/bin/bash
# Velero with its node agent, as `velero install` creates it, on a server and an agent. It backs up a namespace with the files
# of its built-in volumes into SeaweedFS, and restores it into a second cluster, which this script creates and deletes.
# The folder PROJECTS has the static programs bin/velero, bin/velero-restore-helper and bin/velero-plugin-for-aws.

has weed || exit 0
second=${FOLDER##*/}-2
code=0
trap 'code=$?; (exit $code) || finish; jobs -p | xargs -r kill -KILL || true; "$KONTIKI" local delete -q "$second" || true' EXIT
export AWS_ACCESS_KEY_ID=velero AWS_SECRET_ACCESS_KEY=not-a-secret
endpoint=http://172.30.0.254:8333 bucket=$FOLDER/weed

velero() { HOME=$FOLDER "$PROJECTS/bin/velero" "$@"; }
shop() { kubectl -n shop "$@"; }
s3() {
    fetch -f -m 30 --aws-sigv4 aws:amz:test:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$endpoint/velero$1" "${@:2}"
}

# Each local cluster has a network of its own, with the same addresses. The same files are served in one after the other.
serve_bucket() {
    mkdir -p "$bucket"
    nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" weed server -dir "$bucket" -ip 172.30.0.254 -s3 \
        -master.volumeSizeLimitMB 64 -volume.max 20 -volume.preStopSeconds 0 >weed.log 2>&1 &
    store=$!
}

install_velero() {
    with_shell image
    cp "$PROJECTS"/bin/velero{,-restore-helper} image/
    echo 'cnb:x:1002:1000::/tmp:/bin/sh' >>image/etc/passwd
    echo 'cnb:x:1000:' >>image/etc/group
    load_image velero/velero:test image --user cnb:cnb --env AWS_EC2_METADATA_DISABLED=true
    with_shell image
    install -D -t image/plugins "$PROJECTS/bin/velero-plugin-for-aws"
    load_image velero/velero-plugin-for-aws:test image --user 65532:65532 --entrypoint cp,/plugins/velero-plugin-for-aws,/target/

    printf '%s\n' '[default]' "aws_access_key_id=$AWS_ACCESS_KEY_ID" "aws_secret_access_key=$AWS_SECRET_ACCESS_KEY" >credentials
    velero install --use-node-agent --default-volumes-to-fs-backup --use-volume-snapshots=false \
        --image velero/velero:test --plugins velero/velero-plugin-for-aws:test --provider aws --bucket velero \
        --secret-file credentials --backup-location-config "region=test,s3ForcePathStyle=true,s3Url=$endpoint" >/dev/null
    kubectl -n velero rollout status --timeout=300s deployment/velero daemonset/node-agent >/dev/null
    shows 'Available' of_velero backupstoragelocation/default '{.status.phase}'
}

of_velero() { kubectl -n velero get "$1" -o "jsonpath=$2" "${@:3}"; }

# completes OBJECT: waits for the end of a backup or a restore, which must have no errors.
completes() {
    shows '@(Completed|*Failed|FailedValidation)' of_velero "$1" '{.status.phase}'
    PATIENCE=0 shows 'Completed' of_velero "$1" '{.status.phase}{.status.errors}{.status.failureReason}'
}

# complaints FILE: prints the warnings and errors in a file of results in the bucket, one on each line.
complaints() {
    s3 "/$1-results.gz" | python3 -c 'import gzip, json, sys
for result in json.loads(gzip.decompress(sys.stdin.buffer.read())).values():
    for messages in [result.get("velero", []), result.get("cluster", []), *result.get("namespaces", {}).values()]:
        sys.stdout.writelines(f"{message}\n" for message in messages)'
}

# saved BACKUP: prints the volumes whose files are in a backup.
saved() {
    of_velero podvolumebackups '{range .items[?(@.status.phase=="Completed")]}{.spec.volume}@{.spec.node}{"\n"}{end}' \
        -l "velero.io/backup-name=$1" | sort | xargs
}

# workload NAME VOLUMES [MOUNTS] [FIELDS OF THE SECURITY CONTEXT]: prints the fields of a workload that serves its volume `NAME`.
workload() {
    echo "selector: {matchLabels: {app: $1}}, template: {metadata: {labels: {app: $1}}, spec: {terminationGracePeriodSeconds: 1,
      securityContext: {${4:-}}, volumes: [$2], containers: [{name: main, image: 'busybox:1.36',
        command: [httpd, -f, -p, '8080', -h, /data], envFrom: [{secretRef: {name: key}}],
        volumeMounts: [{name: $1, mountPath: /data}, ${3:-}],
        securityContext: {runAsUser: 1234, runAsGroup: 2345, runAsNonRoot: true, allowPrivilegeEscalation: false,
          capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}}]}}"
}
claim() { echo "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: $1}}}"; }
ready() { shop rollout status --timeout=300s "$@" >/dev/null; }
VOLUMES=(deployment/web:/data statefulset/db:/data statefulset/db:/cache statefulset/old:/data)

# files: prints what the pods see in their volumes. Velero leaves the directory .velero if a pod does not run as root.
files() {
    for volume in "${VOLUMES[@]}"; do
        echo "$volume"
        shop exec "${volume%:*}" -c main -- sh -ec 'cd $0
            find . -name .velero -prune -o -exec stat -c "%N %F %u:%g %a" {} + | sort
            find . -name .velero -prune -o -type f -exec sha256sum {} + -exec stat -c "%n %Y" {} + | sort' "${volume#*:}"
    done
}

step 'Velero starts before the volumes are mounted, so it sees them only through mount propagation'
serve_bucket
eventually s3 '' -X PUT
install_velero

step 'workloads that are not root write files on both nodes'
kubectl create namespace shop >/dev/null
kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted >/dev/null
shop create secret generic key --from-literal PASSWORD=plain-as-day >/dev/null
apply v1 Service 'web, namespace: shop' 'spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}'
# The second cluster has no node agent-0, so the pod must not name it.
kubectl cordon server-0 >/dev/null
apply v1 PersistentVolumeClaim 'web, namespace: shop' "$(claim 32Mi)"
apply apps/v1 Deployment 'web, namespace: shop' "spec: {$(workload web '{name: web, persistentVolumeClaim: {claimName: web}}')}"
ready deployment/web
kubectl uncordon server-0 >/dev/null
kubectl cordon agent-0 >/dev/null
# From 1 GiB on, a volume has xfs instead of ext4.
apply apps/v1 StatefulSet 'db, namespace: shop' "spec: {volumeClaimTemplates: [{metadata: {name: db}, $(claim 1Gi)}],
  $(workload db '{name: cache, emptyDir: {}}' '{name: cache, mountPath: /cache}' 'fsGroup: 3456')}"
ready statefulset/db
apply v1 PersistentVolumeClaim 'old-old-0, namespace: shop, labels: {app: old}' "$(claim 32Mi)"
directory_volume shop old-old-0 server-0
apply apps/v1 StatefulSet 'old, namespace: shop' "spec: {volumeClaimTemplates: [{metadata: {name: old}, $(claim 32Mi)}],
  $(workload old '')}"
ready statefulset/old
kubectl uncordon agent-0 >/dev/null
for volume in "${VOLUMES[@]}"; do
    shop exec "${volume%:*}" -- sh -ec 'cd $0; mkdir -m 700 private empty; head -c 3000000 /dev/urandom >private/table
        chmod 600 private/table; echo open >index.html; echo true >"a script"; chmod 750 "a script"; ln -s private/table link
        touch -d "2020-02-02 02:02" index.html' "${volume#*:}"
done
on agent-0 sh -ec 'cd /var/lib/kubelet/pods/*/volumes/*/pvc-*; echo foreign >foreign; chown 4321:5432 foreign; chmod 444 foreign'

step 'Velero skips a volume of the type hostPath with a warning, until it is converted'
velero backup create old --include-namespaces shop --selector app=old >/dev/null
completes backup.velero.io/old
PATIENCE=0 shows '*old-0 is a hostPath volume*' complaints backups/old/old
PATIENCE=0 shows '' saved old
shows '*VolumeSkippedByVelero*shop/old-old-0*' admin status
admin volume move -n shop old-old-0 --to server-0 >/dev/null
ready statefulset/old

step 'the backup has all volumes, and no warning'
files >"$bucket.files"
PATIENCE=0 shows "*./foreign regular file 4321:5432 444*./private/table regular file 1234:2345 600*" cat "$bucket.files"
velero backup create shop --include-namespaces shop >/dev/null
completes backup.velero.io/shop
PATIENCE=0 shows '' complaints backups/shop/shop
PATIENCE=0 shows 'cache@server-0 db@server-0 old@server-0 web@agent-0' saved shop
velero backup create system --include-namespaces kube-system >/dev/null
completes backup.velero.io/system
PATIENCE=0 shows '0' restarts velero

step 'the node agents of Velero do not keep deleted volumes mounted'
remove namespace shop
shows '' kubectl get pv -o name
for agent in $(kubectl -n velero get pods -l name=node-agent -o name); do
    shows '0' kubectl -n velero exec "$agent" -- awk '/pvc-/ {count++} END {print count + 0}' /proc/mounts
done

step 'the first cluster is lost, and a second one gets its bucket'
for host in agent-0 server-0; do cluster kill --containers "$host"; done
kill "$store"
wait "$store" || true
"$KONTIKI" local create "$second" --offline -q --image "$CACHE/images/busybox.tar" >/dev/null
export FOLDER=${FOLDER%/*}/$second
export KUBECONFIG=$FOLDER/kubeconfig
cd "$FOLDER" || exit
serve_bucket
eventually complaints backups/shop/shop
install_velero
for backup in shop system; do shows 'Completed' of_velero "backup.velero.io/$backup" '{.status.phase}'; done

step 'the restored pods have the same files, the Secret and the Service'
velero restore create shop --from-backup shop >/dev/null
completes restore.velero.io/shop
complaints restores/shop/restore-shop >warnings
# Every cluster has its own CA, and Velero looks for group snapshots even if their resource is not installed. On a slow
# machine, the controllers delete the restored endpoints before Velero has patched them.
! grep -v -e 'kube-root-ca.crt already exists' -e 'stub VolumeGroupSnapshotContents' -e '^endpoint.* not found' warnings || exit 1
ready deployment/web statefulset/db statefulset/old
files | diff "$bucket.files" -
shows 'plain-as-day' shop exec db-0 -c main -- sh -c 'echo $PASSWORD'
shows 'open' shop exec db-0 -c main -- timeout 5 wget -qO- web.shop.svc.cluster.local
# The backup also has the EndpointSlice with the address of the earlier pod.
address=$(shop get pod -l app=web -o 'jsonpath={.items[*].status.podIP}')
shows "$address" shop get endpointslices -o 'jsonpath={..addresses[*]}'
shows 'StatefulSet StatefulSet ReplicaSet' shop get pods -o 'jsonpath={.items[*].metadata.ownerReferences[*].kind}'

step 'the files are in the new volumes, and outlive the restored pod'
remove -n shop pod -l app=web
ready deployment/web
files | diff "$bucket.files" -
PATIENCE=0 shows '0' restarts velero

step 'the second cluster gets no join token of the first, and refuses its records'
velero restore create system --from-backup system >/dev/null
shows 'PartiallyFailed' of_velero restore.velero.io/system '{.status.phase}'
PATIENCE=0 shows '*kontiki-volume-operation-+([a-z0-9])? is forbidden*' complaints restores/system/restore-system
PATIENCE=0 shows '!(*bootstrap-token*)' complaints restores/system/restore-system
PATIENCE=0 shows '' kubectl -n kube-system get secrets,configmaps -l velero.io/restore-name -o name
