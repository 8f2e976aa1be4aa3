#!/bin/bash
# CloudNativePG runs the database of examples/addons on the built-in volumes of three servers. One host has the primary, the
# active operator and the leader of the servers, and dies under writes. The writes continue by themselves, no acknowledged
# transaction is missing, and the instance follows again when its host returns. Then the host is lost for good and replaced.
# PROJECTS has the release manifest manifests/cloudnative-pg.yaml and the static program bin/cloudnative-pg, which is the manager.
# PostgreSQL is that of this machine, or the one that `.ci/deps operate` unpacks.

published=$PROJECTS/manifests/cloudnative-pg.yaml
# The other servers have joined the first one, and a transfer of the leadership prefers it.
victim=server-0 survivors=(server-1 server-2)

# The operator finds the architectures that it supports by the names of these files.
architecture=$(field node/server-0 .status.nodeInfo.architecture)
install -D "$PROJECTS/bin/cloudnative-pg" "manager/operator/manager_$architecture"
ln -s "operator/manager_$architecture" manager/manager
load_image "$(image_in "$published" cloudnative-pg)" manager --user 65532:65532 --entrypoint /manager

from=$CACHE/postgres
[ -d "$from" ] || from=/
version=$(find "$from/usr/lib/postgresql" -path '*/bin/postgres' | sort -V | tail -n 1 | awk -F / '{print $(NF - 2)}')
programs=usr/lib/postgresql/$version postgres=example.com/postgresql:$version
with_shell postgres
tar -C "$from" -c --exclude bitcode --exclude 'llvmjit*' --exclude man usr/{lib,share}/postgresql/"$version" | tar -C postgres -x
with_libraries postgres "postgres/$programs"/bin/* "postgres/$programs/lib/libpqwalreceiver.so"
install -D /usr/share/zoneinfo/UTC postgres/usr/share/zoneinfo/Etc/UTC
echo 'postgres:x:26:26::/var/lib/postgresql:/bin/sh' >>postgres/etc/passwd
echo 'postgres:x:26:' >>postgres/etc/group
load_image "$postgres" postgres --user 26 --env "PATH=/$programs/bin:/bin"

operator() { kubectl -n cnpg-system "$@"; }
# active_operator: prints the pod that has the lease. `operator_host` prints its host.
active_operator() { operator get leases -o 'jsonpath={.items[0].spec.holderIdentity}' | cut -d _ -f 1; }
operator_host() { operator get pod "$(active_operator)" -o 'jsonpath={.spec.nodeName}'; }
primary() { field clusters.postgresql.cnpg.io/db .status.currentPrimary; }
health() { kubectl get clusters.postgresql.cnpg.io db -o 'jsonpath={.status.readyInstances} {.status.phase}'; }
instance_hosts() { kubectl get pods -l cnpg.io/podRole=instance -o 'jsonpath={..nodeName}' | xargs -n 1 | sort | xargs; }
sql() { kubectl exec "$1" -c postgres -- psql -d app -Atc "$2"; }
replicas() { sql "$(primary)" 'select application_name, state, sync_state from pg_stat_replication order by 1' | xargs; }

step 'install the operator'
# Only the test needs these changes: it has no registry, and its program may be built without optimization.
sed -e 's/imagePullPolicy: Always/imagePullPolicy: IfNotPresent/' -e '/^          limits:$/{n;/cpu:/d}' \
    -e "s|^        - name: OPERATOR_IMAGE_NAME|        - {name: POSTGRES_IMAGE_NAME, value: '$postgres'}\n&|" "$published" |
    kubectl apply --server-side -f - >/dev/null
operator patch deployment cnpg-controller-manager --patch-file "$VALUES/cloudnative-pg-operator.yaml" >/dev/null
operator rollout status deployment/cnpg-controller-manager --timeout=300s >/dev/null
shows 'Running Running' operator get pods -o 'jsonpath={.items[*].status.phase}'

step "create the database, with its primary on $victim"
kubectl cordon "${survivors[@]}" >/dev/null
eventually kubectl apply -f "$VALUES/cloudnative-pg.yaml"
shows Bound field pvc/db-1 .status.phase
kubectl uncordon "${survivors[@]}" >/dev/null
shows 'db-2|streaming|quorum*' replicas
shows '3 Cluster in healthy state' health
shows 'db-2|streaming|quorum db-3|streaming|quorum' replicas
shows 'local local local' field pvc '.items[*].spec.storageClassName'
shows "$victim ${survivors[*]}" instance_hosts

step 'write, and back up the volumes'
sql db-1 'set role app; create table written (id uuid primary key default gen_random_uuid())' >/dev/null
# psql prints a row after its commit. The log of the pod gets the time, the id, and the address of the instance.
# A dead host closes no connection, so the client needs timeouts of its own.
kubectl apply -f - >/dev/null <<END
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  nodeName: ${survivors[0]}
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: $postgres
    env: [{name: URI, valueFrom: {secretKeyRef: {name: db-app, key: uri}}}]
    command:
    - sh
    - -c
    - |
      while sleep 1; do
        echo 'insert into written default values returning id, inet_server_addr() \watch 0.1' |
          psql -qAt -F ' ' "\$URI?connect_timeout=5&tcp_user_timeout=10000&keepalives_idle=5&keepalives_interval=1"
      done | while read -r row; do read -r now _ </proc/uptime; [ -z "\$row" ] || echo "acknowledged \$now \$row"; done
END
acknowledged() { kubectl logs writer | grep '^acknowledged '; }
# writes_to POD: the instance has acknowledged many transactions.
writes_to() { [ "$(acknowledged | grep -c " $(field "pod/$1" .status.podIP)$")" -ge 100 ]; }
eventually writes_to db-1
# With a backup, the status could offer to recover the volume.
admin backup schedule "$FOLDER/backups" >/dev/null
shows '*db-1*ago*db-2*ago*db-3*ago*' admin volume list

step "give $victim all roles"
leader() { admin member list | grep -w leader | grep -o 'server-[0-9]'; }
lead() { [ "$(leader)" = "$victim" ] || admin_on "$(leader)" member transfer-leader; }
# While the other hosts are cordoned, the lease can only end up on this one.
operate() { [ "$(operator_host)" = "$victim" ] || { operator delete pod "$(active_operator)" && false; }; }
kubectl cordon "${survivors[@]}" >/dev/null
eventually operate
kubectl uncordon "${survivors[@]}" >/dev/null
operator rollout status deployment/cnpg-controller-manager --timeout=300s >/dev/null
roles() { lead >/dev/null && echo "$(field "pod/$(primary)" .spec.nodeName) $(operator_host) $(leader)"; }
shows "$victim $victim $victim" roles

step "$victim dies"
# The kernel of a killed host would still reset connections, which tells the others at once. Without its link, the host is silent.
link() { outside ip link set h1 "$1"; }
die() {
    link down
    cluster kill --containers "$victim"
    shows Unknown field "node/$victim" '.status.conditions[?(@.type=="Ready")].status'
}
die
step 'the node is not Ready'
shows 'db-[23]' primary
successor=$(primary)
step "$successor is the primary"
eventually writes_to "$successor"
acknowledged | awk 'NR > 1 && $2 - last > pause {pause = $2 - last} {last = $2} END {printf "writes paused for %.0f s\n", pause}'

# has_all POD: the instance has every transaction that was acknowledged until now.
has_all() {
    acknowledged | cut -d ' ' -f 3 | sort >acknowledged.txt
    test -s acknowledged.txt
    shows 0 missing "$1"
    echo "$1 has all $(wc -l <acknowledged.txt) acknowledged transactions"
}
missing() { sql "$1" 'select id from written' | sort | comm -13 - acknowledged.txt | wc -l; }
has_all "$successor"
shows 'db-[23]|streaming|quorum' replicas
# The webhooks of the operator answer too, although the server may have had a connection to the dead pod.
eventually kubectl annotate clusters.postgresql.cnpg.io db example.com/checked=yes

step 'the status'
status() { admin_on "${survivors[0]}" status; }
shows "*NodeNotReady: node $victim*VolumeLost*default/db-1 (backup *replicas on the other nodes*default/db-1 (Cluster db)*" status
# The other instances have newer data than the backup.
shows '!(*volume recover*)' status
shows "*default/db-1 stays on $victim*" admin_on "${survivors[0]}" volume recover --from-node "$victim"

step "$victim returns"
link up
cluster restart "$victim"
shows 'db-1|streaming|quorum db-[23]|streaming|quorum' replicas
shows '3 Cluster in healthy state' health
shows "$successor" primary
shows "$victim ${survivors[*]}" instance_hosts
shows t sql db-1 'select pg_is_in_recovery()'
has_all db-1
shows '*3 of 3 Ready!(*NodeNotReady*|*VolumeLost*|*ServerUnreachable*)' status

step "$victim is lost for good"
die
admin_on "${survivors[0]}" member remove "$victim" >/dev/null
# As long as the node exists, the deletion of its pod waits for it.
remove node "$victim"
remove pvc/db-1 pod/db-1 --ignore-not-found
cluster node add --role server
shows '3 Cluster in healthy state' health
shows "${survivors[*]} server-3" instance_hosts
shows 'db-?|streaming|quorum db-?|streaming|quorum' replicas
has_all "$(kubectl get pods -l cnpg.io/podRole=instance --field-selector spec.nodeName=server-3 -o name)"
shows '*3 voting, 1 may fail*3 of 3 Ready!(*VolumeLost*)' status
step 'done'
