#!/bin/bash
# Which containerd an installation uses: runtime.sh PART [FOLDER]. It runs on a machine of machine.sh. FOLDER has the
# programs of another version of containerd.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND"; tail -n 20 /run/*.log | cut -c -300; [ ! -e "$KUBECONFIG" ] || kubectl get nodes,pods -o wide' ERR
[ -z "${2:-}" ] || PATH=$2:$PATH
export KUBECONFIG=/etc/kontiki/kubeconfig
units=/etc/systemd/system
version=$(containerd --version | awk '{sub(/^v/, "", $3); print $3}')
programs=$(dirname "$(command -v containerd)")
# The programs of containerd are copies, which a test may replace.
package=/opt/package
PATH=$package:$PATH

PATIENCE=90
. tests/scripts/wait.sh

field() { kubectl get "$1" -o "jsonpath={$2}"; }
ready() { field "node/$(hostname)" ".status.conditions[?(@.type==\"Ready\")].$1"; }
label() { field "node/$(hostname)" ".metadata.labels.runtime\.kontiki\.local/$1"; }
# finding NAME FLAGS…: prints a finding of `kontiki check`.
finding() { kontiki check -o json "${@:2}" 2>/dev/null | python3 -c '
import json, sys
print(*("{result} {message}".format(**one) for one in json.load(sys.stdin) if one["check"] == sys.argv[1]))' "$1"; }
# The host's containerd, with the configuration on standard input.
host_containerd() {
    cat >/etc/containerd/config.toml
    printf '[Service]\nExecStart=%s\n' "$(command -v containerd)" >$units/containerd.service
    systemctl restart containerd
}
# handler PROGRAM: installs a runtime that records that it has created a container, and is runc otherwise.
handler() {
    printf '#!/bin/sh\ncase "$*" in *" create "*) touch /run/used-%s ;; esac\nexec %s "$@"\n' "$1" "$(command -v runc)" >"/usr/local/bin/$1"
    chmod +x "/usr/local/bin/$1"
}
# pod NAME [FIELDS]: the pod runs the pause image, which the node must have imported under the name in our configuration.
pod() {
    shows "*created" kubectl run "$1" --image=registry.k8s.io/pause:3.10 --overrides="{\"spec\": {${2:-}}}"
    shows Running field "pod/$1" .status.phase
}
processes() { pgrep -x pause | xargs; }
# reported NAME: prints a finding of `kontiki status`.
reported() { { kontiki status -o json 2>/dev/null || true; } | python3 -c '
import json, sys
print(*("{what} -> {fix}".format(**one) for one in json.load(sys.stdin)["findings"] if one["name"] == sys.argv[1]))' "$1"; }
# unpack FOLDER PROGRAM…: puts programs in place as a package manager does.
unpack() {
    mkdir -p $package
    for name in "${@:2}"; do cp "$1/$name" $package/new && mv $package/new "$package/$name"; done
}
daemon() { cat /run/kontiki-containerd.pid; }
is_restarted() { [ "$(daemon)" != "$1" ] && echo yes; }
# drop_in NAME SETTING…: writes settings of CRI with the names of containerd 2.
drop_in() {
    mkdir -p /etc/kontiki/containerd.d
    printf '%s\n' 'version = 3' '[plugins."io.containerd.cri.v1.runtime"]' "${@:2}" >"/etc/kontiki/containerd.d/$1.toml"
}

# Another default runtime takes effect while Kontiki runs, and outlasts broken files.
drop_ins() {
    handler youki
    drop_in 10-youki 'containerd.default_runtime_name = "youki"' \
        'containerd.runtimes.youki = {runtime_type = "io.containerd.runc.v2", options = {BinaryName = "/usr/local/bin/youki"}}'
    shows 'youki {"runtime.kontiki.local/youki":"true"}' field runtimeclass/youki '.handler} {.scheduling.nodeSelector'
    [ -z "$(finding drop-ins)" ]

    drop_in 20-wrong 'enable_selinux = "yes"'
    shows 'fail */20-wrong.toml: containerd refuses it: *[Ss]elinux*' finding drop-ins
    drop_in 20-wrong 'enable_selinus = true'
    shows 'warn */20-wrong.toml: * ignores *.enable_selinus;*' finding drop-ins

    # containerd reads this one, and then starts without CRI.
    drop_in 20-wrong '[plugins."io.containerd.grpc.v1.cri"]' 'stream_idle_timeout = "soon"'
    shows '*containerd does not start with the files in *soon*' reported NodeRuntimeSettingsRefused
    pod default
    [ -e /run/used-youki ]

    rm /etc/kontiki/containerd.d/*
    shows "" label youki
    shows "" reported NodeRuntimeSettingsRefused
}

# containerd is restarted with a new package, but not with half of one.
upgrade() {
    local before
    before=$(daemon)
    rm $package/containerd
    shows "*installed programs: $package/containerd is missing*" reported NodeRuntimeOutdated
    [ "$(daemon)" = "$before" ]

    unpack "$programs" containerd
    shows yes is_restarted "$before"
    shows "" reported NodeRuntimeOutdated
}

# The manual's command, on a host with Docker and on one without. apt only simulates, with made-up packages.
packages() {
    local apt=/run/apt command
    mkdir -p $apt/lists/partial
    entry() { printf 'Package: %s\nArchitecture: all\nVersion: 1\nFilename: x.deb\nSize: 1\n%b\n\n' "$@"; }
    simulate() {
        /usr/bin/apt-get -o Dir::Etc::sourcelist=$apt/sources -o Dir::Etc::sourceparts=- -o Dir::State::lists=$apt/lists \
            -o Dir::Cache=$apt -o Dir::State::status="$apt/$1" "${@:2}"
    }
    command=$(sed -n 's/^sudo apt-get //p' README.md docs/start/install.md | sort -u)
    read -ra words <<<"$command"
    [ "$command" = "${words[*]}" ]

    for name in "${words[@]:1}"; do entry "$name" 'Description: x'; done >$apt/Packages
    entry containerd.io 'Status: install ok installed\nProvides: containerd, runc\nConflicts: containerd, runc' >$apt/docker
    entry docker-ce 'Status: install ok installed\nDepends: containerd.io' >>$apt/docker
    touch $apt/plain
    echo "deb [trusted=yes] file:$apt ./" >$apt/sources
    simulate plain update >/dev/null 2>&1

    shows '*Inst containerd (*Inst runc (*' simulate plain --simulate "${words[@]}"
    shows '* 0 to remove*Inst nftables *' simulate docker --simulate "${words[@]}"
}

own() {
    unpack "$programs" containerd
    # Docker's containerd runs beside ours.
    host_containerd <<<'disabled_plugins = ["cri"]'
    shows "fail *does not serve CRI*" finding containerd --runtime-endpoint /run/containerd/containerd.sock
    shows "ok containerd $version *kontiki-containerd" finding containerd
    handler crun
    mkdir -p /opt/cni/bin && echo mesh >/opt/cni/bin/mesh
    before=$(ls /opt/cni/bin)
    kontiki install server --seccomp-default --pod-max-pids 500
    shows '*"podPidsLimit":500*"seccompDefault":true*' kubectl get --raw /api/v1/nodes/own/proxy/configz
    grep -qx 'bin_dir = "/opt/cni/bin"' /var/lib/kontiki-containerd/config.toml
    grep -q '^After=.* kontiki-containerd.service' $units/kontiki.service
    shows "ok containerd $version answers at /run/kontiki-containerd/containerd.sock" finding containerd
    shows "containerd://$version" field node/own .status.nodeInfo.containerRuntimeVersion
    shows 'crun {"runtime.kontiki.local/crun":"true"}' field runtimeclass/crun '.handler} {.scheduling.nodeSelector'
    pod plain
    [ ! -e /run/used-crun ]
    pod other '"runtimeClassName": "crun"'
    [ -e /run/used-crun ]
    kubectl delete pod other
    shows "runtimeclass.node.k8s.io/crun" kubectl get runtimeclass -o name
    kubectl create -f - <<<'{"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "nvidia"}, "handler": "mine"}'
    class=$(kubectl get runtimeclass nvidia -o json) daemon=$(cat /run/kontiki-containerd.pid)
    container=$(field pod/plain '.status.containerStatuses[0].containerID') oldest=$(pgrep -xo pause)

    # An upgrade leaves containerd alone.
    kontiki install server --no-check
    [ "$(cat /run/kontiki-containerd.pid)" = "$daemon" ]

    # Other handlers need a restart of containerd, which the containers outlast.
    handler nvidia-container-runtime
    handler nvidia-container-runtime.cdi
    rm /usr/local/bin/crun
    systemctl restart kontiki
    shows true label nvidia
    shows nvidia-cdi field runtimeclass/nvidia-cdi .handler
    [ "$(cat /run/kontiki-containerd.pid)" != "$daemon" ]
    [ -z "$(label crun)" ]
    [ "$(kubectl get runtimeclass nvidia -o json)" = "$class" ]
    pod later '"runtimeClassName": "nvidia-cdi"'
    drop_ins
    upgrade
    [ "$(field pod/plain '.status.containerStatuses[0].containerID')" = "$container" ]
    [ "$(pgrep -xo pause)" = "$oldest" ]

    # Containers also outlast a stop of containerd, but not the uninstallation.
    systemctl stop kontiki-containerd
    kontiki uninstall --yes
    shows "" processes
    shows "" find /var/lib/kontiki-containerd -mindepth 1
    shows "" grep -o /run/kontiki-containerd /proc/mounts
    for gone in /run/kontiki-containerd $units/kontiki-containerd.service; do [ ! -e "$gone" ]; done
    [ "$(ls /opt/cni/bin)" = "$before" ]
    ctr version
}

foreign() {
    packages
    unpack "$programs" containerd
    printf '#!/bin/sh\n[ ! -e /run/broken ] || { echo "runc is broken" >&2; exit 1; }\nexec %s "$@"\n' "$(command -v runc)" >$package/runc
    chmod +x $package/runc
    planned() { kontiki install server --dry-run "$@" | grep -c '^==> .*/kontiki-containerd.service' || true; }
    [ "$(planned) $(planned --no-agent) $(planned --runtime-endpoint /run/crio/crio.sock)" = "1 0 0" ]

    # An installation of an earlier version, whose containerd looks for the plugins in an empty folder.
    cp examples/service/kontiki.service $units/
    runtime() {
        host_containerd <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
restrict_oom_score_adj = true
sandbox_image = "registry.k8s.io/pause:3.10"
cni = {bin_dir = "/opt/plugins", conf_dir = "$1"}
END
    }
    runtime /etc/cni/net.d
    shows "ok containerd $version answers at /run/containerd/containerd.sock" finding containerd
    shows "fail *plugins in /opt/plugins, which lacks bridge*" finding cni
    code=0
    kontiki install server || code=$?
    [ $code = 4 ]
    kontiki install server --no-check --no-start
    systemctl start kontiki
    shows "*plugins in /opt/plugins, which lacks bridge*" ready message
    [ "$(ready status)" = False ]
    ln -s "$(dirname "$(find /usr/lib/cni /opt/cni/bin -name bridge -print -quit 2>/dev/null || true)")" /opt/plugins
    shows True ready status
    shows "ok *" finding cni
    pod plain

    # A runtime that is not ours is reported and not restarted. A node that starts no sandbox is reported in its own words, and
    # only while that lasts, although the pod of a tenant keeps failing.
    before=$(cat /run/containerd.pid)
    unpack "$programs" containerd
    touch /run/broken
    kubectl run tenant --image=registry.k8s.io/pause:3.10 \
        --overrides='{"spec": {"securityContext": {"sysctls": [{"name": "net.ipv4.ip_local_port_range", "value": "wrong"}]}}}'
    shows "warn *although $package/containerd was replaced*" finding containerd
    shows '*cannot start the sandbox of any pod: *OCI runtime*sudo kontiki check*' reported NodeStartsNoPods
    rm /run/broken
    shows "" reported NodeStartsNoPods
    [ "$(field pod/tenant .status.phase)" = Pending ]
    kubectl delete pod tenant
    shows "" ctr --namespace k8s.io containers ls --quiet 'labels."io.kontiki.sandbox-trial"'
    shows "*$package/containerd*systemctl restart containerd" reported NodeRuntimeOutdated
    [ "$(cat /run/containerd.pid)" = "$before" ]

    # In a user namespace, root has every capability and still may not lower an OOM score.
    unshare --user --map-root-user kontiki check >/run/check.log 2>&1 || true
    grep -q 'unprivileged container, so pods get no protection from the OOM killer' /run/check.log

    kontiki install server --no-start
    grep -q '^After=.* containerd.service' $units/kontiki.service
    [ ! -e $units/kontiki-containerd.service ]

    # Removing the package removes the unit, and leaves the pods.
    mv $units/kontiki.service /run/
    [ "$(planned) $(planned --runtime-endpoint /run/kontiki-containerd/containerd.sock)" = "0 1" ]
    mv /run/kontiki.service $units/

    kontiki uninstall --yes
    shows "" processes
    runtime /etc/other
    shows "fail *reads its CNI configuration from /etc/other" finding cni --runtime-endpoint /run/containerd/containerd.sock

    touch /etc/cni/net.d/10-flannel.conflist
    shows "warn pods get their network from /etc/cni/net.d/10-flannel.conflist*" finding cni-order
    rm /etc/cni/net.d/10-flannel.conflist

    # Another network puts its plugin beside the standard ones.
    kontiki install server --cni none --no-start
    systemctl start kontiki
    shows '*bin_dir = "/opt/cni/bin"*' cat /var/lib/kontiki-containerd/config.toml
    for plugin in bridge host-local loopback portmap; do [ -x /opt/cni/bin/$plugin ]; done
}

# From the series of the machine to the later one in FOLDER, and back.
series() {
    all=(containerd containerd-shim-runc-v2 ctr)
    unpack /usr/bin "${all[@]}"
    kontiki install server --no-check
    pod old
    before=$(daemon)

    unpack "$programs" containerd-shim-runc-v2
    shows "*but containerd-shim-runc-v2 has $version*" reported NodeRuntimeOutdated
    [ "$(daemon)" = "$before" ]
    unpack "$programs" "${all[@]}"
    shows "containerd://$version" field node/series .status.nodeInfo.containerRuntimeVersion
    pod new
    before="$(daemon) $(processes)"

    unpack /usr/bin "${all[@]}"
    shows "*$version runs, and * is installed -> drain the node*" reported NodeRuntimeOutdated
    systemctl restart kontiki
    pod downgraded
    [[ "$(daemon) $(processes)" = "$before"* ]]
    shows 0 field pod/old '.status.containerStatuses[0].restartCount'
}

"$1"
