#!/bin/sh
# The settings of a node that depend on its host, on Debian 13 with cgroup v2, systemd and containerd 2: swap for pods, MemoryQoS,
# huge pages, /etc/subuid, the query for logs, and /run and /checkpoint.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

NODE=/api/v1/nodes/one/proxy PODS=/sys/fs/cgroup/kubepods.slice MIB=1048576

prepare() {
    echo 16 >/proc/sys/vm/nr_hugepages
    modprobe zram
    echo 512M >/sys/block/zram0/disksize
    mkswap --quiet /dev/zram0
    swapon /dev/zram0

    cat >/etc/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
memorySwap: {swapBehavior: LimitedSwap}
memoryReservationPolicy: TieredReservation
memoryThrottlingFactor: 0.5
enableSystemLogQuery: true
END
    install_server --no-audit --kubelet-config /etc/kubelet.yaml
    ctr --address /run/kontiki-containerd/containerd.sock --namespace k8s.io images import /story/busybox.tar >/dev/null
    kontiki config set preview=1.37 >/dev/null
    eventually test -S /var/lib/kubelet/pods-api/pods-api.sock
}

# pod NAME RESOURCES [FIELDS]
pod() {
    create <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec: {terminationGracePeriodSeconds: 0, volumes: [{name: d, emptyDir: {}}], containers: [{name: main, image: "busybox:1.36",
  command: [httpd, -f, -r, /$1], resources: $2, volumeMounts: [{name: d, mountPath: /d}]}], ${3:-}}
END
}

pid() { pgrep -of "^httpd .* /$1\$"; }
runs() { kubectl wait --for=condition=Ready --timeout=300s "pod/$1" >/dev/null; }
scope() { echo "/sys/fs/cgroup$(cut -d: -f3 "/proc/$(pid "$1")/cgroup")"; }
bytes() { echo $(($(awk -v name="$1:" '$1 == name {print $2}' /proc/meminfo) * 1024)); }

# has CGROUP FILE MIB
has() { shows $(($3 * MIB)) cat "$1/$2"; }
# has_swap CGROUP REQUEST-IN-MIB: the kernel rounds the share down to pages.
has_swap() { shows $(($2 * MIB * $(bytes SwapTotal) / $(bytes MemTotal) / 4096 * 4096)) cat "$1/memory.swap.max"; }
is_swapped() { { echo 4M >"$1/memory.reclaim"; } 2>/dev/null || true; [ "$(cat "$1/memory.swap.current")" -gt 0 ]; }

memory() {
    step "a Burstable pod swaps, is protected and is throttled"
    pod burstable '{requests: {memory: 64Mi}, limits: {memory: 128Mi}}'
    pod guaranteed '{limits: {memory: 32Mi, cpu: 200m}}'
    runs burstable
    runs guaranteed
    burstable=$(scope burstable) guaranteed=$(scope guaranteed)
    shows "$(bytes SwapTotal)" kubectl get node one -o 'jsonpath={.status.nodeInfo.swap.capacity}'

    # systemd writes what it knows again.
    systemctl daemon-reload
    has_swap "$burstable" 64
    has "$guaranteed" memory.swap.max 0
    eventually is_swapped "$burstable"
    if is_swapped "$guaranteed"; then fail "the Guaranteed pod swaps"; fi

    has "$burstable" memory.high 96
    shows max cat "$guaranteed/memory.high"
    for cgroup in "$burstable" "${burstable%/*}" "${burstable%/*/*}" $PODS; do has "$cgroup" memory.low 64; done
    for cgroup in "$guaranteed" "${guaranteed%/*}"; do has "$cgroup" memory.min 32; done
    has $PODS memory.min 96

    step "all three follow a resize, and the sums follow a deletion"
    kubectl patch pod burstable --subresource resize \
        --patch '{"spec": {"containers": [{"name": "main", "resources": {"requests": {"memory": "96Mi"}}}]}}' >/dev/null
    has "$burstable" memory.high 112
    has_swap "$burstable" 96
    has $PODS memory.low 96
    kubectl delete pod guaranteed --wait=false >/dev/null
    has $PODS memory.min 96

    step "huge pages are not available memory"
    kubectl get --raw "$NODE/stats/summary?only_cpu_and_memory=true&only_node=true" >summary.json
    shows $(($(bytes MemTotal) - 32 * MIB)) python3 -c 'import json
memory = json.load(open("summary.json"))["node"]["memory"]
print(memory["availableBytes"] + memory["workingSetBytes"])'
}

subids() { echo "kubelet:$1:65536" | tee /etc/subgid >/etc/subuid; }
first_id() { awk '{print $2}' "/proc/$(pid "$1")/uid_map"; }
restarts() { kubectl get pod "$1" -o 'jsonpath={.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}'; }

user_ids() {
    step "new pods get the ids of /etc/subuid, and an older pod keeps its own"
    subids 1048576
    pod old '{}' 'hostUsers: false'
    runs old
    shows 1048576 first_id old
    kubectl exec old -- sh -c 'umask 077; echo kept >/d/file'

    subids 2097152
    pod new '{}' 'hostUsers: false'
    kill -KILL "$(pid old)"
    runs new
    shows 2097152 first_id new
    shows '1 true' restarts old
    shows 1048576 first_id old
    shows kept kubectl exec old -- cat /d/file
}

logs() { kubectl get --raw "$NODE/logs/?$1"; }
post() { kubectl create --raw "$NODE/$1" -f /dev/null; }

queries() {
    step "the log of a service comes from the journal"
    systemd-run --quiet --unit greeter sh -c 'echo first; echo second; sleep 9999'
    shows '*: first*: second' logs query=greeter
    shows '*: first' logs 'query=greeter&pattern=^f.rst&boot=0&sinceTime=2001-01-01T00:00:00Z'
    [ "$(logs 'query=greeter&tailLines=1' | grep -c .)" = 1 ] || fail "tailLines has no effect"
    shows '*No entries*' logs 'query=greeter&untilTime=2001-01-01T00:00:00Z'
    shows '*No entries*' logs 'query=greeter&pattern=--version'
    shows '*status installed kontiki*' logs query=dpkg

    step "a command runs, and a checkpoint reaches the runtime, which lacks CRIU here"
    shows 'hello you' post 'run/default/burstable/main?cmd=echo+hello+you'
    shows '*checkpointing of default/burstable/main failed*[Cc][Rr][Ii][Uu]*' post checkpoint/default/burstable/main
}

prepare
memory
user_ids
queries
step "done"
