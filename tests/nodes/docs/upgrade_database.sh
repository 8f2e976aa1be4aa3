#!/bin/bash
# The parts of upgrade_load.sh with PostgreSQL, on a worker node and on a server, and the features that wait for the commit.
# shellcheck disable=SC2154
databases=(worker second)
# Early versions let only root write to a volume.
[ -z "$old" ] || [[ $("$old" --version) != *' 0.1.'* ]] || databases=()

sql() { kubectl exec "db-$1-0" -- psql -Atc "$2"; }

# Each database has the name of its node.
install_databases() {
    local node socket
    sh examples/images/build "$shared" postgres
    [ -n "$early" ] || $program image push "$shared/postgres.tar"
    kubectl cordon -l kubernetes.io/hostname
    for node in "${databases[@]}"; do
        if [ -n "$early" ]; then
            socket=/run/kontiki-containerd/containerd.sock
            on "$node" test -S $socket || socket=/run/containerd/containerd.sock
            on "$node" ctr --address $socket --namespace k8s.io images import "$shared/postgres.tar"
        fi
        kubectl uncordon "$node"
        "$KONTIKI_CACHE/clients/helm-4" install "db-$node" examples/database
        kubectl rollout status "statefulset/db-$node" --timeout=200s
        kubectl cordon "$node"
        sql "$node" 'create table rows (number int primary key); insert into rows values (0)'
        : >"$shared/rows-$node"
    done
    kubectl uncordon -l kubernetes.io/hostname
}

# An exec fails while its node or server restarts, so only confirmed rows count.
insert() {
    local node number=0
    until [ -e "$shared/stop" ]; do
        number=$((number + 1))
        for node in "${databases[@]}"; do ! sql "$node" "insert into rows values ($number)" || echo $number >>"$shared/rows-$node"; done
        sleep 1
    done
    touch "$shared/inserted"
}

has_rows() {
    local node
    for node in "${databases[@]}"; do
        sort "$shared/rows-$node" >/run/rows
        test -s /run/rows
        eventually sql "$node" 'select 1'
        sql "$node" 'select number from rows' | sort | comm -13 - /run/rows | diff /dev/null -
        kubectl exec "db-$node-0" -- pg_amcheck --install-missing --heapallindexed
        echo "$(wc -l </run/rows) confirmed rows on $node"
    done
}

features_wait() {
    local level
    waits() { shows '*kontiki upgrade commit*exit code [1-9]*' with_exit_code timeout 90 kontiki "$@"; }
    # A cluster of 0.4.0 has the level of the preview before the commit.
    level=$(kontiki upgrade status -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["used"])')
    [ "$level" -lt 5 ] || return 0
    PATIENCE=0 waits config set preview=1.37
    [ -n "$early" ] || return 0
    PATIENCE=0 waits config set volume-backup-interval=never
    PATIENCE=0 waits volume move data-db-worker-0 --to worker
    PATIENCE=0 waits image push "$shared/busybox.tar"
    PATIENCE=0 waits witness --config /dev/null --data-dir /run/witness --peer-port 7444 --join https://10.0.0.13:6443 \
        --token "$(kontiki token create --role witness --quiet)"
}

# The steps of the changelog after an upgrade to 0.3.0.
switch_on() {
    local volume before
    for node in "${databases[@]}"; do
        volume=$(kubectl get pvc "data-db-$node-0" -o 'jsonpath={.spec.volumeName}')
        shows '*"last":*' kubectl get pv "$volume" -o 'jsonpath={.metadata.annotations.kontiki\.local/backup}'
    done
    [ ${#databases[@]} != 0 ] || return 0
    # The backup is of a directory that the earlier version has made.
    before=$(date -u +%FT%T.%NZ)
    sql second 'drop table rows'
    kontiki restore --volumes pvc/data-db-second-0 --at "$before"
    kontiki volume move data-db-worker-0 --to worker
    has_rows
    shows '/dev/loop* /data ext4 *' kubectl exec db-worker-0 -- grep ' /data ' /proc/mounts
    kubectl exec db-worker-0 -- sh -c 'cat /dev/zero 2>&1 >/data/big; rm /data/big' | grep 'No space left'

    kontiki config set share-images=true
    kontiki image push "$shared/busybox.tar" --name example.com/pushed:1 --all-namespaces
    kubectl -n load run pushed --image=example.com/pushed:1 --overrides='{"spec": {"nodeName": "spare"}}' -- sleep 9999
    kubectl -n load wait --for=condition=Ready pod/pushed --timeout=120s
    eventually kontiki status
}
