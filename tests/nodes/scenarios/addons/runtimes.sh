#!/bin/bash
# Functions for the scripts about other runtimes. Only an installation reads /etc/kontiki/containerd.d, so they replace the process
# of agent-0 by `kontiki install agent`. Its services are started by tests/scripts/programs/systemctl.

RUNTIME_SOCKET=/run/kontiki-containerd/containerd.sock
# The installation takes this cgroup for the root. It ends with the host.
INSTALLATION=kontiki/${FOLDER##*/}/agent-0/installation

# hierarchies: prints those of cgroup v1, or the single one of cgroup v2. crun refuses both together, so `unified` is left out.
hierarchies() {
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        echo /sys/fs/cgroup
    else
        find /sys/fs/cgroup -mindepth 1 -maxdepth 1 -type d ! -name unified
    fi
}

# move_to CGROUP PID…: creates the cgroup in all hierarchies, and moves the processes there.
move_to() {
    local hierarchy pid
    for hierarchy in $(hierarchies); do
        mkdir -p "$hierarchy/$1"
        # A new cpuset of cgroup v1 is empty, and no process can join it.
        [ "$hierarchy" != /sys/fs/cgroup/cpuset ] || inherit_cpuset "$1"
        for pid in "${@:2}"; do echo "$pid" >"$hierarchy/$1/cgroup.procs"; done
    done
}

inherit_cpuset() {
    local file root=/sys/fs/cgroup/cpuset
    [[ $1 != */* ]] || inherit_cpuset "${1%/*}"
    for file in cpuset.cpus cpuset.mems; do grep -q . "$root/$1/$file" || cat "$root/$file" >"$root/$1/$file"; done
}

# delegate CGROUP: with cgroup v2, gives it all controllers. The host does that itself only for its first pod.
delegate() {
    local part parent=/sys/fs/cgroup
    for part in ${1//\// }; do
        sed 's/[a-z_]\+/+&/g' "$parent/cgroup.controllers" >"$parent/cgroup.subtree_control"
        parent=$parent/$part
    done
}

# worker COMMAND…: runs a command on agent-0, in the namespaces of the installation.
worker() (
    move_to "$INSTALLATION/services" $BASHPID
    exec nsenter --mount --net --pid --cgroup -t "$(cat agent-0/installation.pid)" \
        env -i "PATH=$REPOSITORY/tests/scripts/programs:/usr/local/bin:$PATH:/usr/sbin" "$@"
)

# Starts a process that holds the namespaces of the installation. Its mounts and the root of its cgroups are its own.
create_namespaces() {
    [ ! -e /sys/fs/cgroup/cgroup.controllers ] || delegate "$INSTALLATION"
    (
        move_to "$INSTALLATION" $BASHPID
        exec nsenter --mount --net --pid -t "$(cat agent-0/kontiki.pid)" unshare --mount --cgroup sleep infinity
    ) &
    eventually pgrep -x -P $! sleep
    pgrep -x -P $! sleep >agent-0/installation.pid
    # With cgroup v2, a cgroup that has processes cannot give controllers to its children.
    move_to "$INSTALLATION/services" $! "$(cat agent-0/installation.pid)"

    # shellcheck disable=SC2046
    worker sh -es "$INSTALLATION" "$FOLDER/agent-0" $(hierarchies) <<'END'
cgroup=$1 host=$2
shift 2
mkdir -p /run/cgroup "$host/installed-runtime" /var/lib/kontiki-containerd
mount -t tmpfs tmpfs /run/cgroup
for hierarchy; do
    mkdir -p "/run/cgroup${hierarchy#/sys/fs/cgroup}"
    mount --bind "$hierarchy/$cgroup" "/run/cgroup${hierarchy#/sys/fs/cgroup}"
done
# The folder of the host shows its root once more, and runtimes take the first cgroups in the table of mounts.
umount --lazy "$host/root/merged" /sys/fs/cgroup
mount --move /run/cgroup /sys/fs/cgroup
# containerd cannot mount overlays on the overlay that is the root of the host.
mount --bind "$host/installed-runtime" /var/lib/kontiki-containerd
mount --make-rshared /
# The host is offline, and has no installation, even if the machine has one.
: >/etc/resolv.conf
rm -rf /etc/kontiki /etc/systemd/system/kontiki*
END
}

# The node keeps its name, its certificates and the mode of its proxy.
install_worker() {
    local mode
    mode=$(on agent-0 curl -s --noproxy '*' 127.0.0.1:10249/proxyMode)
    create_namespaces
    cluster kill agent-0
    worker "$KONTIKI" install agent --no-check --name agent-0 --data-dir "$FOLDER/agent-0" --proxy-mode "$mode" \
        --join https://172.30.0.1:6443 --token-file "$FOLDER/server-0/server/agent-token" --runtime-endpoint $RUNTIME_SOCKET >/dev/null

    # A failed script prints the logs with this name.
    mkdir installation
    ln -s "/proc/$(cat agent-0/installation.pid)/root/run/kontiki.log" installation/
}

runtime() { worker ctr --address $RUNTIME_SOCKET --namespace k8s.io "$@"; }
import_image() { runtime images import - <"$1" >/dev/null; }

# add_handler NAME: installs examples/addons/NAME.toml as a drop-in, and waits for the RuntimeClass of this name.
add_handler() {
    worker install -D /dev/stdin "/etc/kontiki/containerd.d/$1.toml" <"$VALUES/$1.toml"
    shows "$1 {\"runtime.kontiki.local/$1\":\"true\"}" field "runtimeclass/$1" '.handler} {.scheduling.nodeSelector'
    step "the runtime is $(field node/agent-0 .status.nodeInfo.containerRuntimeVersion)"
}

crash_both() {
    worker sh -ec 'kill -KILL "$(cat /run/kontiki.pid)"'
    shows 1 worker systemctl show kontiki
    worker systemctl start kontiki
    crash server-0
}

# serves NAME TEXT: waits until a pod on the server gets this text from a Service.
serves() { shows "$2" kubectl exec client -- timeout 5 wget -qO- "$1"; }

# has_usage POD: waits until the source of `kubectl top` and of autoscalers has CPU and memory for the container.
has_usage() { shows '+([0-9])n [1-9]*Ki' field "podmetrics/$1" '.containers[0].usage.cpu} {.containers[0].usage.memory'; }

# leaves_nothing: waits until the worker has no trace of a pod.
leaves_nothing() {
    shows '' runtime containers list --quiet
    shows '' worker sh -c 'find /var/lib/kubelet/pods /run/netns /var/log/pods -mindepth 1 -maxdepth 1; find /sys/fs/cgroup -name "pod*"'
    shows '' worker sh -c "ps -eo args | grep -E '[c]ontainerd-shim-|[c]run-wasm|[r]unsc-'"
}
