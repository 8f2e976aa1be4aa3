#!/bin/sh
# Turns new namespaces into a machine for the commands of one page: machine.sh DIR NAME. It has the programs of this host, but
# its own processes, mounts, cgroups and host name, and keeps its changes of /etc, /var, /run and the clone of the repository
# for itself. DIR is an empty directory. The network namespace is that of the caller.
#
# The machine reads paths of scripts from standard input, runs each one, and prints `exit CODE`. It ends with its input.
# SCRIPT_SECONDS is the limit for each script (300).
set -eu

# The hierarchies of cgroup v1, or the single one of cgroup v2.
hierarchies() {
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        echo /sys/fs/cgroup
    else
        for procs in /sys/fs/cgroup/*/cgroup.procs; do echo "${procs%/*}"; done
    fi
}

# Runs this script again in new namespaces, whose root in every hierarchy is a new cgroup.
outside() {
    dir=$1 name=$2
    for hierarchy in $(hierarchies); do
        group=$hierarchy/$name
        mkdir -p "$group/init"
        # A new cpuset of cgroup v1 is empty, and no process can join it.
        for file in cpuset.cpus cpuset.mems; do
            if [ -e "$hierarchy/$file" ] && [ ! -e "$hierarchy/cgroup.controllers" ]; then
                cat "$hierarchy/$file" >"$group/$file"
                cat "$hierarchy/$file" >"$group/init/$file"
            fi
        done
    done
    (
        # shellcheck disable=SC2016
        self=$(exec sh -c 'echo $PPID')
        for hierarchy in $(hierarchies); do echo "$self" >"$hierarchy/$name/cgroup.procs"; done
        exec unshare --mount --uts --cgroup --pid --fork --kill-child --mount-proc sh "$0" inside "$dir" "$name"
    ) || true
    for hierarchy in $(hierarchies); do
        find "$hierarchy/$name" -depth -type d -exec rmdir {} \; 2>/dev/null || true
    done
}

# overlay DIRECTORY NAME [MOUNT_POINT]: mounts a copy-on-write view of a directory, by default in its place.
overlay() {
    mkdir -p "$disk/$2/changes" "$disk/$2/work"
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$disk/$2/changes,workdir=$disk/$2/work" "${3:-$1}"
}

inside() {
    dir=$1 name=$2 disk=$1/disk
    mount --make-rprivate /
    for hierarchy in $(hierarchies); do
        echo 1 >"$hierarchy/$name/init/cgroup.procs"
        mount --bind "$hierarchy/$name" "$hierarchy"
    done
    mkdir -p "$disk" "$HOME/kontiki"
    mount -t tmpfs tmpfs "$disk"
    # `isolate` covers these if the host has them. Below an overlay, they would look like mounts that cannot be removed.
    for folder in /etc/kontiki /var/lib/kontiki /var/lib/kubelet; do umount --lazy --quiet "$folder" 2>/dev/null || true; done
    overlay /etc etc
    overlay /var var
    overlay /usr/local local
    overlay /opt opt
    overlay "$REPOSITORY" clone "$HOME/kontiki"
    mount -t tmpfs tmpfs /run
    # containerd needs a file system on which it can mount overlays itself.
    for folder in containerd kontiki-containerd; do
        mkdir -p "$dir/$folder" "/var/lib/$folder"
        mount --bind "$dir/$folder" "/var/lib/$folder"
    done
    rm -rf /etc/kontiki /var/lib/kontiki /var/lib/kubelet /etc/cni /etc/systemd/system/kontiki*
    # The root of a container may not lower OOM scores, and the machine has the permissions of its caller.
    mkdir -p /etc/containerd
    cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$(dirname "$(ls /usr/lib/cni/bridge /opt/cni/bin/bridge 2>/dev/null | sed -n 1p)")"
END
    hostname "${name##*-}"
    ip link set lo up
    ip address add "$ADDRESS/24" dev eth0
    # kontiki advertises the source address of the default route.
    ip route replace default dev eth0 src "$ADDRESS"
    cd "$HOME/kontiki"
    echo ready
    while read -r script; do
        code=0
        timeout --foreground "${SCRIPT_SECONDS:-300}" sh "$script" </dev/null || code=$?
        echo "exit $code"
    done
}

if [ "$1" = inside ]; then
    shift
    inside "$@"
else
    outside "$@"
fi
