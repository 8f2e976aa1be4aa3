#!/bin/bash
# Redis from the packages of this machine, in a StatefulSet with a provisioned volume. The package redis-tools contains the
# server under the name of its checker, and starts no service.

install -D /usr/bin/redis-check-rdb image/bin/redis-server
install /usr/bin/redis-cli image/bin/
ldd image/bin/* | grep -o '[[:space:]]/[^ ]*' | xargs -n 1 | sort -u | xargs cp -L --parents -t image /etc/ld.so.cache
python3 "$REPOSITORY/examples/images/mkimage.py" redis.tar example.com/redis:1 image
"$KONTIKI" image push -q redis.tar >/dev/null
apply apps/v1 StatefulSet redis "spec: {selector: {matchLabels: {app: redis}},
  template: {metadata: {labels: {app: redis}}, spec: {containers: [{name: redis, image: 'example.com/redis:1',
    command: [redis-server, --dir, /data, --appendonly, 'yes', --appendfsync, always],
    volumeMounts: [{name: data, mountPath: /data}]}]}},
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}]}"

# counts NUMBER: the database has all earlier writes, and accepts one more.
counts() {
    shows "$1" kubectl exec redis-0 -- redis-cli dbsize
    shows 'OK' kubectl exec redis-0 -- redis-cli set "key-$1" value
}
counts 0
remove pod redis-0
counts 1
node=$(field pod/redis-0 .spec.nodeName)
kubectl drain "$node" --timeout=150s >/dev/null
shows "*1 node(s) didn't match PersistentVolume's node affinity*" field pod/redis-0 '.status.conditions[0].message'
kubectl uncordon "$node" >/dev/null
counts 2
remove node "$node"
crash server-0
counts 3
shows '0' field pod/redis-0 '..restartCount'
# A power cut leaves the records of the CNI library and of the addresses empty.
on "$node" sh -c 'truncate --no-create -s 0 /var/lib/cni/results/*'
reserved=$FOLDER/$node/cni/ipam/kontiki/$(field pod/redis-0 .status.podIP)
test -s "$reserved"
truncate -s 0 "$reserved"
cluster kill --containers "$node"
cluster restart "$node"
counts 4
test -s "$reserved" || test ! -e "$reserved"

# shellcheck source=tests/nodes/scenarios/push.sh
. "$HERE/push.sh"
