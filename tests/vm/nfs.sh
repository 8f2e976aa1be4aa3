#!/bin/sh
# Pods on two hosts share volumes of the kernel's NFS server, which runs on `outside`. Then the server drops all packets. The
# mounts are hard, so every call on them waits. Only the pods with such mounts may be affected, and they recover with the server.
# The claim `shared` comes from csi-driver-nfs if `nfs-files` has provided it, and otherwise has a volume of the type nfs.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

SERVER=10.0.0.1 EXPORT=/srv/export
PATIENCE=200 PAUSE=5

has_driver() { [ -e add-on.yaml ]; }
# Through `kubectl proxy`, because each start of kubectl takes seconds in the emulator.
api() { busybox timeout 10 busybox wget -q -O- "http://127.0.0.1:8001/api/v1/$1" 2>&1 || echo "no answer"; }
inside() { name=$1 && shift && timeout 30 kubectl exec "$name" -- sh -c "$*"; }
field() { kubectl get "$1" -o "jsonpath={$2}"; }
readiness() { kubectl get pods "$@" -o 'jsonpath={.items[*].status.containerStatuses[0].ready}'; }
are_ready() { kubectl wait --for=condition=Ready --timeout=${PATIENCE}s pods "$@" >/dev/null; }
are_gone() { shows '' kubectl get pods --ignore-not-found "$@"; }
threads() { on "$1" sh -c 'ls /proc/$(systemctl show --property MainPID --value kontiki)/task | wc -l'; }

# pod NAME HOST SOURCE [FIELDS-OF-THE-MOUNT [SECURITY-CONTEXT [SCRIPT]]]: prints a pod that has a volume in /d.
pod() {
    cat <<END
---
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeSelector: {kubernetes.io/hostname: $2}
  terminationGracePeriodSeconds: 2
  securityContext: {${5:-}}
  volumes: [{name: d, $3}]
  containers:
    - name: main
      image: busybox:1.36
      command: [sh, -c, 'trap exit TERM; ${6:-sleep 99999} & wait']
      volumeMounts: [{name: d, mountPath: /d, ${4:-}}]
END
}
of_claim() { echo "persistentVolumeClaim: {claimName: $1}"; }

# claim NAME CLASS [ACCESS-MODE]
claim() {
    cat <<END
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [${3:-ReadWriteMany}], storageClassName: $2, resources: {requests: {storage: 64Mi}}}
END
}

# static_claim NAME MOUNT-OPTIONS: Kubernetes applies no fsGroup to a volume of the type nfs, so its directory has the group.
static_claim() {
    install -d -g 2000 -m 2775 "$EXPORT/$1"
    claim "$1" "$1"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  accessModes: [ReadWriteMany]
  capacity: {storage: 64Mi}
  storageClassName: $1
  mountOptions: [$2]
  nfs: {server: $SERVER, path: $EXPORT/$1}
END
}

start_server() {
    step "the NFS server starts"
    mkdir -p $EXPORT/inline $EXPORT/host /var/lib/nfs /run/rpcbind
    touch /var/lib/nfs/etab /var/lib/nfs/rmtab
    useradd --system _rpc
    echo "$EXPORT 10.0.0.0/24(rw,no_root_squash,no_subtree_check,fsid=1)" >/etc/exports
    modprobe nfsd
    # The kernel has one server for each network namespace. The hosts must not find its sockets in /run.
    on outside unshare --mount sh -ec 'mount -t tmpfs tmpfs /run; mount -t nfsd nfsd /proc/fs/nfsd
        rpcbind; exportfs -r; rpc.mountd; rpc.nfsd --grace-time 10 4'
}

install_driver() {
    step "csi-driver-nfs starts"
    create <add-on.yaml
    kubectl patch -n kube-system deployment csi-nfs-controller >/dev/null --patch \
        '{"spec": {"replicas": 1, "template": {"spec": {"containers": [{"name": "csi-resizer", "$patch": "delete"}]}}}}'
    shows 'nfs.csi.k8s.io nfs.csi.k8s.io' field csinodes '.items[*].spec.drivers[*].name'
    create <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: nfs}
provisioner: nfs.csi.k8s.io
parameters: {server: $SERVER, share: $EXPORT, subDir: shared}
mountOptions: [nfsvers=4.1]
END
}

start_pods() {
    step "pods on both hosts get volumes"
    mkdir -p /mnt/share
    mount -t nfs $SERVER:$EXPORT/host /mnt/share
    {
        if has_driver; then claim shared nfs; else static_claim shared nfsvers=4.1; fi
        static_claim old 'nfsvers=3, nolock'
        claim built-in local ReadWriteOnce
        pod root one "$(of_claim shared)"
        pod user two "$(of_claim shared)" '' 'runAsUser: 1001, runAsGroup: 1001, fsGroup: 2000'
        pod writer two "$(of_claim shared)" '' '' 'i=0; while i=$((i + 1)) && echo $i >>/d/count; do sleep 5; done'
        for host in one two; do
            pod part-$host $host "$(of_claim shared)" 'subPath: part'
            pod inline-$host $host "nfs: {server: $SERVER, path: $EXPORT/inline}"
        done
        pod old one "$(of_claim old)"
        pod host-path one 'hostPath: {path: /mnt/share, type: Directory}'
        pod built-in one "$(of_claim built-in)"
    } | create
    are_ready --all
}

share_files() {
    step "each pod reads what a pod on the other host has written"
    inside root 'echo root >/d/root'
    shows root inside user 'cat /d/root && echo user >/d/user'
    shows user inside root 'cat /d/user'
    shows '1001:2000' stat -c %u:%g $EXPORT/shared/user
    inside part-two 'echo part >/d/file'
    shows part inside root 'cat /d/part/file'
    shows file inside part-one 'ls /d'
    inside inline-one 'echo inline >/d/file'
    shows inline inside inline-two 'cat /d/file'
    inside old 'echo old >/d/file'
    shows old cat $EXPORT/old/file
    for version in 3 4.1 4.2; do shows "*vers=$version,*,hard,*" grep -m 1 "vers=$version," /proc/mounts; done
    has_figures shared old built-in
}

has_figures() {
    for name in "$@"; do
        shows "*_stats_used_bytes{namespace=\"default\",persistentvolumeclaim=\"$name\"}*" api nodes/one/proxy/metrics
    done
}

# `kill` may end with its container, before it reports success.
end_containers() { for host in one two; do inside part-$host 'kill 1' 2>/dev/null || true; done; }

replace_sub_path() {
    step "a container restarts after the server has replaced the directory of its subPath"
    rm -r $EXPORT/shared/part
    mkdir $EXPORT/shared/part
    echo new >$EXPORT/shared/part/file
    shows '*Stale file handle*' inside part-one 'ls /d/'
    end_containers
    for host in one two; do shows new inside part-$host 'cat /d/file'; done
}

lose_server() {
    step "the server drops all packets"
    ready_since >ready
    shows '20*Z 20*Z' cat ready
    on outside nft 'add table ip gone; add chain ip gone input { type filter hook input priority 0; policy drop; }'
    # The clients keep attributes for up to a minute.
    sleep 70
    PATIENCE=0 shows '*exit code 124' with_exit_code timeout 10 stat --file-system /mnt/share
    step "containers with a subPath end, pods with dead mounts are deleted, and new pods ask for such mounts"
    end_containers
    # The first has the last mount of its version on its host, so that the kernel tries to end a session.
    kubectl delete pods inline-two user --wait=false >/dev/null
    { pod late one "$(of_claim shared)" && pod late-inline one "nfs: {server: $SERVER, path: $EXPORT/inline}"; } | create
    sleep 30
}
ready_since() { field nodes '.items[*].status.conditions[?(@.type=="Ready")].lastTransitionTime'; }

# nodes_work NAME: both nodes run and remove a new pod, and answer for their usage.
nodes_work() {
    for host in one two; do pod "$1-$host" $host 'emptyDir: {}' 'subPath: part'; done | create
    are_ready "$1-one" "$1-two"
    for host in one two; do
        shows "*\"name\":\"$1-$host\"*" api nodes/$host/proxy/stats/summary
        shows '*kubelet_running_pods*' api nodes/$host/proxy/metrics
        for page in resource cadvisor; do shows "*pod=\"$1-$host\"*" api nodes/$host/proxy/metrics/$page; done
    done
    has_figures built-in
    kubectl delete pods "$1-one" "$1-two" --wait=false >/dev/null
    are_gone "$1-one" "$1-two"
    PATIENCE=0 shows "$(cat ready)" ready_since
}

# A thread for each request would be 30 more. Threads of the runtime come and go.
threads_stay_few() {
    step "requests for the usage leave no threads behind"
    before_one=$(threads one) before_two=$(threads two)
    for _ in $(seq 30); do
        for host in one two; do PATIENCE=0 shows '*"nodeName"*' api nodes/$host/proxy/stats/summary; done
        sleep 1
    done
    after_one=$(threads one) after_two=$(threads two)
    echo "threads: $before_one and $before_two, then $after_one and $after_two"
    [ "$after_one" -lt $((before_one + 10)) ] && [ "$after_two" -lt $((before_two + 10)) ] || fail "threads pile up"
}

server_returns() {
    step "the server returns"
    PATIENCE=0 shows 'false false false false' readiness late late-inline part-one part-two
    PATIENCE=0 shows 'true true true true' readiness root inline-one old host-path
    # The driver cannot unmount without the server.
    ! has_driver || PATIENCE=0 shows '20*Z' field pod/user .metadata.deletionTimestamp
    count=$(wc -l <$EXPORT/shared/count)
    on outside nft delete table ip gone
    PATIENCE=400
    are_gone inline-two user
    are_ready --all
    shows root inside late 'cat /d/root'
    shows inline inside late-inline 'cat /d/file'
    for host in one two; do shows new inside part-$host 'cat /d/file'; done
    # The writer has waited, and has lost no line.
    shows "$(seq $((count + 2)))" head -n $((count + 2)) $EXPORT/shared/count
    shows 0 field pod/writer '.status.containerStatuses[0].restartCount'
    has_figures shared old built-in
}

nothing_remains() {
    step "the pods and the claims leave nothing behind"
    kubectl delete pods,pvc --all --wait=false >/dev/null
    are_gone
    for host in one two; do shows '' on $host grep ' /var/lib/kubelet/.* nfs' /proc/mounts; done
    shows inline cat $EXPORT/inline/file
    ! has_driver || eventually test ! -e $EXPORT/shared
    umount /mnt/share
    shows '*Cluster       healthy*' kontiki status
}

start_server
install_hosts '' '--cni vxlan'
import /story/busybox.tar
kubectl proxy >/dev/null 2>&1 &
! has_driver || install_driver
start_pods
share_files
replace_sub_path
lose_server
step "other pods start and stop, and the nodes answer"
nodes_work first
threads_stay_few
restart_kontiki
nodes_work second
server_returns
nothing_remains
step "done"
