#!/bin/bash
# The parts of upgrade_load.sh with pushed images, moves, and backups of volumes in a bucket.
# shellcheck disable=SC2154

load() { kubectl -n load "$@"; }
in_writer() { load exec writer-0 -- sh -ec "$1"; }
writer_node() { load get pod writer-0 -o 'jsonpath={.spec.nodeName}'; }
other_worker() { if [ "$(writer_node)" = worker ]; then echo spare; else echo worker; fi; }

start_bucket() {
    local path
    mkdir "$shared/weed"
    weed server -dir "$shared/weed" -ip 10.0.0.11 -s3 -master.volumeSizeLimitMB 64 -volume.max 40 >"$shared/weed.log" 2>&1 &
    for path in backups backups/ready; do
        eventually curl -fs -m 5 --aws-sigv4 aws:amz:test:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
            -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -X PUT "$AWS_ENDPOINT/$path"
    done
}

# The writer is not root, has a pushed image, and appends a number each second. While /data/hold exists, it ignores its signal.
install_writer() {
    $program image push -n load "$shared/busybox.tar" --name example.com/writer:1
    load apply -f - <<'END'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: writer}
spec:
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      securityContext: {runAsUser: 1001, fsGroup: 2002}
      terminationGracePeriodSeconds: 1800
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [second, third]}]}]
      containers:
      - name: main
        image: example.com/writer:1
        command:
        - sh
        - -c
        - |
          trap 'ends=yes' TERM; n=$(tail -n 1 /data/numbers)
          while [ -z "$ends" ] || [ -e /data/hold ]; do n=$((n + 1)); echo $n >>/data/numbers; sleep 1; done
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}}]
END
    load rollout status statefulset/writer --timeout=200s
    in_writer 'head -c 3000000 /dev/urandom >/data/random; md5sum /data/random' >"$shared/random"
}

# has_moved NODE NUMBER: the writer runs there, with its file and with all numbers up to this one.
has_moved() {
    shows "Running $1 " load get pod writer-0 -o 'jsonpath={.status.phase} {.spec.nodeName} {.metadata.deletionTimestamp}'
    in_writer 'md5sum /data/random' | diff "$shared/random" -
    in_writer 'cat /data/numbers' | awk -v "last=$2" '$1 != NR {exit 1} END {if (NR < last) exit 1}'
}

# The move has copied the volume once, and waits for the end of the pod.
begin_move() {
    other_worker >"$shared/target"
    in_writer 'touch /data/hold'
    $program volume move -n load data-writer-0 --to "$(<"$shared/target")" --no-wait
    shows '20*' load get pod writer-0 -o 'jsonpath={.metadata.deletionTimestamp}'
}

# Lets the pod end, and prints its last number so far.
release_writer() {
    [ "$(writer_node)" != "$(<"$shared/target")" ]
    eventually in_writer true
    in_writer 'tail -n 1 /data/numbers; rm /data/hold'
}

forward_servers() { gives 0 'the move * is under way*3 of 5 hosts' apply "$shared/release" --skip worker --skip spare; }

# The new servers complete the move that an old one has begun.
end_move() {
    local last
    last=$(release_writer)
    kontiki volume wait
    has_moved "$(<"$shared/target")" "$last"
}

# The restart of its nodes has ended the move. The pod starts with its data where it was, and a second move succeeds.
repeat_move() {
    local last source
    source=$(writer_node)
    shows '*data-writer-0 *move *: failed*' $program volume list -n load
    last=$(release_writer)
    has_moved "$source" "$last"
    $program volume move -n load data-writer-0 --to "$(<"$shared/target")"
    has_moved "$(<"$shared/target")" "$last"
}

forward_without_spare() {
    gives 0 '4 of 5 hosts' apply "$shared/release" --skip spare
    run old spare
}

# Each version sends the volume once, and receives it once.
move_between_versions() {
    local last target
    for _ in there back; do
        last=$(in_writer 'tail -n 1 /data/numbers') target=$(other_worker)
        kontiki volume move -n load data-writer-0 --to "$target"
        has_moved "$target" "$last"
    done
}

# reads CLAIM COMMAND: runs the command in a pod that has this claim of the namespace `load` at /data.
reads() {
    load run "$1" --image=example.com/writer:1 --restart=Never --override-type=strategic --overrides="{\"spec\": {
        \"volumes\": [{\"name\": \"data\", \"persistentVolumeClaim\": {\"claimName\": \"$1\"}}],
        \"containers\": [{\"name\": \"$1\", \"volumeMounts\": [{\"name\": \"data\", \"mountPath\": \"/data\"}]}]}}" -- sh -c "$2" >&2
    shows Succeeded load get pod "$1" -o 'jsonpath={.status.phase}'
    load logs "$1"
}

back_up_again() {
    in_writer 'echo new >/data/version'
    kontiki backup create $backups
    in_writer 'rm /data/version'
    date -u +%FT%T.%NZ >"$shared/saved"
}

# After the way back, the old version restores what the new one has saved before the commit, and continues its repository.
uses_new_backup() {
    $program restore --volumes -n load pvc/data-writer-0 --at "$(<"$shared/saved")" --into saved
    [ "$(reads saved 'cat /data/version')" = new ]
    $program backup create $backups
    $program backup verify $backups --keys "$shared/keys.json"
}

switch_on_preview() {
    kontiki config set preview=1.37
    kontiki backup schedule --verify-every 7d
    eventually kubectl get clustertrustbundles
    eventually kontiki status
}

# The old version has written this backup when the table had one row.
restore_volume() {
    kontiki restore --volumes pvc/data-db-second-0 --from $manual --at latest | tee /run/said
    shows 1 sql second 'select count(*) from rows'
    eval "$(sed -n 's/^undo: //p' /run/said)"
    has_rows
}

# Only the bucket and the keys are left.
restore_on_fresh_host() {
    local node host
    for host in "${hosts[@]}"; do on "$host" systemctl stop kontiki; done
    there() { on fresh "$shared/new/kontiki" "$@"; }
    there restore --cluster --volumes --from $manual --keys "$shared/keys.json" --at latest --wait-for-nodes 5s
    there install server --no-check
    on fresh cat $KUBECONFIG | sed "s|server: .*|server: https://${addresses[fresh]}:6443|" >/run/fresh
    export KUBECONFIG=/run/fresh
    eventually there image push "$shared/postgres.tar"
    there image push -n load "$shared/busybox.tar" --name example.com/writer:1
    there volume wait
    for node in "${databases[@]}"; do shows 1 sql "$node" 'select count(*) from rows'; done
    has_moved fresh 1
    value kept configmap/deleted
}
