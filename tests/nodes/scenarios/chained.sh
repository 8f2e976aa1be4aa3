#!/bin/bash
# A plugin that is chained into the CNI configuration, and the limits for the bandwidth, the processes and the system calls of
# a pod. `devices.sh` plays this on its cluster, and configures the node for it.
# shellcheck disable=SC2016

conflist=/etc/cni/net.d/10-kontiki.conflist
# edit STATEMENT: changes the list `plugins` in the file, as the installer of a service mesh does.
edit() {
    on server-0 /usr/bin/python3 -c 'import json, os, sys
path = sys.argv[1]; network = json.load(open(path)); plugins = network["plugins"]; exec(sys.argv[2])
with open(path + ".new", "w") as file: json.dump(network, file)
os.rename(path + ".new", path)' $conflist "$1"
}
plugins() { on server-0 grep -o '"type": "[a-z]*"' $conflist | cut -d '"' -f 4 | xargs; }
# limited NAME RATE [FIELDS OF THE POD]
limited() {
    kubectl run "$1" --image busybox:1.36 --annotations "kubernetes.io/ingress-bandwidth=$2" --annotations kubernetes.io/egress-bandwidth=2M \
        --overrides "{\"spec\": {\"terminationGracePeriodSeconds\": 0${3:-}}}" -- sleep 9999 >/dev/null
}

# The node restores its own part after a restart, and keeps the rest.
on server-0 cp /opt/cni/bin/tuning /opt/cni/bin/mesh
edit 'plugins.append({"type": "mesh", "sysctl": {"net.core.somaxconn": "501"}}); del plugins[1:3]'
configure "$SETTINGS"
shows 'bridge portmap bandwidth mesh' plugins
edit 'pass'
written=$(on server-0 stat -c '%i %y' $conflist)

limited slow 1M
limited wrong 1Mbit
runs slow
shows '501' kubectl exec slow -- cat /proc/sys/net/core/somaxconn
shows '*dev veth* rate 1Mbit*dev bwp* rate 2Mbit*' on server-0 tc qdisc
shows '*Name:*' kubectl exec slow -- nslookup -type=a kubernetes.default.svc.cluster.local
shows '*kubernetes.io/ingress-bandwidth is "1Mbit"; it must be*' kubectl events --for pod/wrong
shows 'Seccomp:?2' kubectl exec slow -- grep Seccomp: /proc/1/status
shows "*can't fork*" kubectl exec slow -- sh -c 'for _ in $(seq 50); do sleep 5 >/dev/null 2>&1 & done'
[[ $(kubectl events --for pod/slow) != *BandwidthNotLimited* ]]
remove pod slow wrong
shows '' on server-0 ip link show type ifb up
limited host 1M ', "hostNetwork": true'
shows '*BandwidthNotLimited*the pod uses the network of its host*' kubectl events --for pod/host
remove pod host

# is_chained: the file is still the one that the installer has written.
is_chained() { test "$(on server-0 stat -c '%i %y' $conflist)" = "$written"; }
