#!/bin/bash
# The parts of upgrade_load.sh with PostgreSQL, on a worker node and on a server.
# shellcheck disable=SC2154
databases=(worker second)

sql() { kubectl exec "db-$1-0" -- psql -Atc "$2"; }

# Each database has the name of its node.
install_databases() {
    local node
    sh examples/images/build "$shared" postgres
    $program image push "$shared/postgres.tar"
    kubectl cordon -l kubernetes.io/hostname
    for node in "${databases[@]}"; do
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
