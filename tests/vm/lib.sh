# Sourced by the stories, in the virtual machine. All times are those of its clock.
# shellcheck shell=sh
set -eu
export KUBECONFIG=/etc/kontiki/kubeconfig
# Services of Debian 13 lack this folder, in which the pods have their programs.
PATH=$PATH:/bin
# Each command is slow in the emulator, and a pause costs nothing.
PAUSE=2
# shellcheck source=tests/scripts/wait.sh
. /story/wait.sh

trap 'end $?' EXIT

end() {
    set +e
    [ "$1" = 0 ] || report
    echo "STORY-ENDED $1"
    journalctl --sync
    sync
    systemctl poweroff --force --force
}

report() {
    timeout 60 kubectl get nodes,pods,services,endpointslices --all-namespaces -o wide
    timeout 60 kubectl get events --all-namespaces --field-selector type=Warning | tail -20
    report_unready_pods
    for host in one two; do
        echo "--- host $host"
        on $host systemctl --failed --no-legend --no-pager
        on $host journalctl --boot --unit 'kontiki*' --lines 40 --output cat --no-pager
        on $host ip -brief address
        on $host ip route
        on $host ipvsadm -Ln
    done
}

report_unready_pods() {
    columns='{.metadata.namespace} {.metadata.name} {.status.conditions[?(@.type=="Ready")].status}'
    timeout 60 kubectl get pods --all-namespaces -o "jsonpath={range .items[*]}$columns{'\\n'}{end}" |
        while read -r namespace pod is_ready; do
            [ "$is_ready" = False ] || continue
            echo "--- pod $namespace/$pod"
            timeout 60 kubectl logs -n "$namespace" "$pod" --all-containers --tail 40
        done
}

step() { echo "[$(seconds_up) s] $*"; }
fail() { echo "FAILED: $*" && exit 1; }

# Runs a command without a terminal, on which it would animate its progress.
plainly() {
    "$@" >output 2>&1 || fail "$*: $(cat output)"
    cat output
}

# on PLACE COMMAND…: runs the command on a host, on the client `outside`, or in a pod of the manifests here.
on() {
    place=$1
    shift
    case $place in
        one) "$@" ;;
        two) nsenter --all --target "$(systemd_of_two)" "$@" ;;
        outside) nsenter --net=/run/netns/outside "$@" ;;
        *) nsenter --net --mount --target "$(pgrep -of "^httpd .* /$place\$")" "$@" ;;
    esac
}
systemd_of_two() { head -1 /sys/fs/cgroup/system.slice/two.service/payload/init.scope/cgroup.procs; }

# get PLACE URL: prints the page, or why there is none.
get() { on "$1" busybox timeout 3 busybox wget -q -O- "http://$2" 2>&1 || echo "no answer"; }

# The address of the pod `left` or `right`, in the family -4 or -6.
address() { on "$1" ip "${2:--4}" -o address show dev eth0 scope global | awk '{sub("/.*", "", $4); print $4}'; }

is_unprepared() {
    step "nothing is prepared"
    [ -e /sys/fs/cgroup/cgroup.controllers ] || fail "the machine has no cgroup v2"
    if grep -E '^(ip_vs|dummy|bridge|br_netfilter|veth|vxlan|nf_conntrack|nf_tables) ' /proc/modules; then
        fail "modules are loaded"
    fi
    for host in one two; do shows 0 on $host cat /proc/sys/net/ipv4/ip_forward; done
}

# install_hosts SERVER-FLAGS COMMON-FLAGS
# shellcheck disable=SC2086
install_hosts() {
    install_server $1 $2
    install_agent $2
}

install_server() {
    step "the server is installed from the package"
    dpkg --install /story/kontiki.deb >/dev/null
    plainly kontiki install server "$@"
}

install_agent() {
    step "a second host joins"
    # With one file for both hosts, the emulator translates the program once.
    ln /usr/bin/kontiki /var/lib/machines/two/usr/bin/
    cp /var/lib/kontiki/server/agent-token /story/token
    plainly on two kontiki install agent --join https://10.0.0.11:6443 --token-file /story/token "$@"
    uses ipvs
}

uses() { for host in one two; do shows "$1" get $host 127.0.0.1:10249/proxyMode; done; }

restart_kontiki() {
    step "Kontiki restarts on both hosts"
    for host in two one; do
        plainly on $host timeout 200 systemctl restart kontiki
        ! on $host journalctl --unit kontiki --grep 'timed out. Killing|left-over process' --quiet | grep . || fail "unclean stop"
    done
    shows ok kubectl get --raw /readyz
}

# has_no_restarts NAMESPACE
has_no_restarts() {
    counts=$(kubectl get pods -n "$1" -o 'jsonpath={.items[*].status.containerStatuses[*].restartCount}')
    case $counts in '' | *[1-9]*) fail "restarts in $1: $counts" ;; esac
}

create() { kubectl create --validate=false -f - >/dev/null; }

import() {
    socket=/run/kontiki-containerd/containerd.sock
    for host in one two; do on $host ctr --address $socket --namespace k8s.io images import "$1" >/dev/null; done
}

start_peers() {
    step "a pod starts on each host"
    import /story/busybox.tar
    kubectl create --validate=false -f peers.yaml >/dev/null 2>output || fail "$(cat output)"
    kubectl wait --for=condition=Ready --timeout=300s pod/left pod/right >/dev/null
}

has_slice() {
    step "a pod has its limits in a slice of systemd"
    pid=$(pgrep -of '^httpd .* /left$')
    shows '0::/kubepods.slice/kubepods-pod*.slice/cri-containerd-*.scope' cat "/proc/$pid/cgroup"
    scope=/sys/fs/cgroup$(cut -d: -f3 "/proc/$pid/cgroup")
    for cgroup in "$scope" "${scope%/*}"; do
        shows 33554432 cat "$cgroup/memory.max"
        shows '50000 100000' cat "$cgroup/cpu.max"
        shows 20 cat "$cgroup/cpu.weight"
    done
    shows -997 cat "/proc/$pid/oom_score_adj"
}

runtime_follows() {
    step "containerd takes a drop-in, and its containers keep running"
    pid=$(pgrep -of '^httpd .* /left$') daemon=$(systemctl show --property MainPID --value kontiki-containerd)
    mkdir -p /etc/kontiki/containerd.d
    printf '%s\n' '[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.second]' 'runtime_type = "io.containerd.runc.v2"' \
        >/etc/kontiki/containerd.d/second.toml
    shows second kubectl get runtimeclass second -o 'jsonpath={.handler}'
    [ "$(systemctl show --property MainPID --value kontiki-containerd)" != "$daemon" ] || fail "containerd was not restarted"
    [ "$(pgrep -of '^httpd .* /left$')" = "$pid" ] || fail "the container was restarted"
}

# pods_connect DEVICE: the device is the one that carries the packets between the hosts.
pods_connect() {
    step "pods see each other's addresses through $1"
    shows 'left sees *' get left to-left:81
    shows 'right sees *' get right to-right
    left=$(address left) right=$(address right)
    shows "* dev $1 *" on one ip route get "$right"
    shows "* dev $1 *" on two ip route get "$left"
    shows "right sees $left" get left "$right:8080"
    shows "left sees $right" get right "$left:8080"
    # The mark for masquerading once passed from a packet of the tunnel to the packet inside.
    shows "right sees $left" get left to-right
    shows "left sees $right" get right to-left:81
}

outside_connects() {
    step "node ports, the address of the load balancer, and the hosts' own addresses as externalIPs"
    for from in outside one two left right; do
        for host in 10.0.0.11 10.0.0.12; do
            shows 'right sees *' get $from $host:30080
            shows 'left sees *' get $from $host:81
            # A Service at the address of a host once closed all other ports of the host.
            shows '*lastUpdated*' get $from $host:10256/healthz
        done
        shows 'right sees *' get $from 10.0.0.240
    done
    # The holder of that address once opened all node ports there.
    shows '*refused*' get outside 10.0.0.240:30081
    for host in one two; do shows '*TCP  10.0.0.240:80 rr*' on $host ipvsadm -Ln; done
}

# With IPVS, the packets for Services pass the input chain of the host. Only the client `outside` keeps all ports.
firewalls_close() {
    step "behind closed firewalls, pods reach Services and no other port of the hosts"
    for host in one two; do
        on $host nft -f - <<END
table inet filter {
  chain input {
    type filter hook input priority filter; policy drop;
    ct state established,related accept
    iif lo accept
    ip saddr 10.0.0.1 accept
    ip saddr 10.0.0.0/24 tcp dport 6443 accept
  }
}
END
    done
    for from in left right; do
        eventually on $from busybox nc -w 3 kubernetes.default 443 </dev/null
        shows 'left sees *' get $from to-left:81
        shows 'right sees *' get $from 10.0.0.240
        shows 'left sees *' get $from 10.0.0.12:81
        shows '*no answer' get $from 10.0.0.11:10256/healthz
    done
    # At another host, a pod has the address of its own, for which the administrator opens the node ports.
    shows 'right sees *' get left 10.0.0.11:30080
    shows 'right sees *' get right 10.0.0.12:30080
}

address_changes() {
    step "the worker follows its host to another address"
    on two sed -i 's|10.0.0.12/24|10.0.0.22/24|' /etc/systemd/network/eth0.network
    on two networkctl reload
    shows 10.0.0.22 kubectl get node two -o 'jsonpath={.status.addresses[0].address}'
    pods_connect kontiki-vxlan
}

# The pod `right` admits the pod `left` only.
isolate() {
    create <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: right}
spec:
  podSelector: {matchLabels: {peer: right}}
  ingress: [{from: [{podSelector: {matchLabels: {peer: left}}}]}]
END
}

policy_holds() {
    step "a NetworkPolicy admits one pod and no other client"
    shows 'right sees *' get left to-right
    shows '*no answer' get one "$(address right):8080"
    shows '*no answer' get outside 10.0.0.11:30080
    shows 'left sees *' get outside 10.0.0.11:30081
    shows "right sees $(address left)" get left to-right
}

# run_suite OPTION…: runs upstream's e2e tests with these options of ginkgo.
run_suite() {
    step "the suite runs"
    ./ginkgo --timeout=6h --keep-going --no-color --silence-skips -v "$@" ./e2e.test -- \
        --provider=skeleton --minStartupPods=-1 --disable-log-dump --num-nodes=2 --kubeconfig="$KUBECONFIG" \
        --kubectl-path=/usr/local/bin/kubectl 2>&1 | tee suite.log |
        # The name and the result of each test, and the reasons of failures.
        grep --line-buffered -E '^\[sig-|^• |^Ran |^SUCCESS|^FAIL!|\[(FAILED|SKIPPED)\]'
    grep -q '^SUCCESS' suite.log || fail "the suite has failed; KONTIKI_VM_KEEP keeps the disk with /story/suite.log"
}

# is_open PLACE ADDRESS:PORT
is_open() { on "$1" socat -u /dev/null "TCP:$2,connect-timeout=3"; }
