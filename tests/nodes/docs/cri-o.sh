#!/bin/bash
# An installation on CRI-O, as container-runtime.md describes it: cri-o.sh FOLDER. It runs on a machine of machine.sh. FOLDER has the
# programs crio, pinns, conmon and runc.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND"; tail -n 20 /run/*.log | cut -c -300; [ ! -e "$KUBECONFIG" ] || kubectl get nodes,pods -o wide' ERR
export KUBECONFIG=/etc/kontiki/kubeconfig
socket=/run/crio/crio.sock
plugins=$(dirname "$(find /usr/lib/cni /opt/cni/bin -name bridge -print -quit 2>/dev/null || true)")

PATIENCE=90
. tests/scripts/wait.sh

field() { kubectl get "$1" -o "jsonpath={$2}"; }
# finding NAME: prints a finding of `kontiki check`.
finding() { kontiki check -o json --runtime-endpoint $socket 2>/dev/null | python3 -c '
import json, sys
print(*("{result} {message} -> {fix}".format_map({"fix": "", **one}) for one in json.load(sys.stdin) if one["check"] == sys.argv[1]))' "$1"; }
# network SETTING…: restarts CRI-O with these settings for CNI.
network() {
    printf '%s\n' '[crio.network]' "$@" >/etc/crio/crio.conf.d/20-network.conf
    systemctl restart crio
}
pod() {
    shows '*created' kubectl run "$1" --image=docker.io/library/busybox:1.36 -- sleep 9999
    shows Running field "pod/$1" .status.phase
}
# measured POD: names a metric of its container, and one of its network, if they have values.
measured() {
    kubectl get --raw "/api/v1/nodes/$(hostname)/proxy/metrics/cadvisor" | grep "pod=\"$1\".*} [1-9]" |
        grep -oP "^(container_memory_working_set_bytes(?=.container=\"$1\")|container_network_receive_bytes_total)"
}
resolves() { shows '*Name:*' kubectl exec "$1" -- nslookup kubernetes.default.svc.cluster.local; }

python3 -B tests/upstream/conformance/registry.py "$KONTIKI_CACHE/images/busybox.tar" 127.0.0.1 5050 &
tests/scripts/cri-o/configure "$1" 127.0.0.1:5050
# Only the folders of containerd can hold layers on this machine. CRI-O pulls the image of sandboxes, and does not run it.
printf '[Service]\nExecStart=%s\n' "$1/crio --root /var/lib/containerd/cri-o --pause-image docker.io/library/busybox:1.36" \
    >/etc/systemd/system/crio.service
systemctl daemon-reload

shows 'warn no container runtime answers* -> systemctl enable --now crio*' finding containerd

# CRI-O itself says only that it finds no network.
network 'plugin_dirs = ["/opt/empty"]'
shows "fail *plugins in /opt/empty, which lacks bridge* -> add \"*\" to plugin_dirs in the section crio.network*" finding cni
network "plugin_dirs = [\"$plugins\"]" 'network_dir = "/etc/other"'
shows 'fail *from /etc/other -> set network_dir = "/etc/cni/net.d" in CRI-O*' finding cni
network "plugin_dirs = [\"$plugins\"]"
shows 'ok *' finding cni
shows 'warn cri-o 1.36.* can only pull images: *need containerd -> use a registry*' finding images
mkdir -p /etc/kontiki/containerd.d
touch /etc/kontiki/containerd.d/a.toml
shows 'warn /etc/kontiki/containerd.d/a.toml has no effect*' finding drop-ins
rm -r /etc/kontiki/containerd.d

kontiki install server --runtime-endpoint $socket 2>&1 | tee /run/install.log
grep -q 'not checked whether pods start.*only containerd can import the image of the test pod' /run/install.log
[ ! -e /etc/systemd/system/kontiki-containerd.service ]
grep -q '^After=crio.service' /etc/systemd/system/kontiki.service
shows 'cri-o://1.36.*' field "node/$(hostname)" .status.nodeInfo.containerRuntimeVersion
pod old
resolves old
shows "$(printf '%s\n' container_memory_working_set_bytes container_network_receive_bytes_total)" measured old
shows '*only containerd can store it, and every node has another runtime; push the image to a registry*' \
    kontiki image push "$KONTIKI_CACHE/images/busybox.tar"

process=$(pgrep -fx 'sleep 9999')
for service in kontiki crio; do
    systemctl restart $service
    pod "after-$service"
    resolves old
done
[ "$(pgrep -ofx 'sleep 9999')" = "$process" ]
shows 0 field pod/old '.status.containerStatuses[0].restartCount'

kontiki uninstall --yes
shows '' pgrep -fx 'sleep 9999'
shows '' find /var/lib/containerd/cri-o/overlay-containers -mindepth 1 -type d
