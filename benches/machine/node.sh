#!/bin/bash
# Starts a server without a node, and the node of SIDE; node.py measures that node. Kontiki's node is an installed one, with its
# own containerd, and its process also contains the proxy and the DNS server. The kubelet runs without these two, on a containerd
# with the defaults and with the same CNI plugins.
set -Eeuo pipefail
# shellcheck disable=SC2034
API=built-in CONTROLLERS=built-in SCHEDULER=built-in PROXY=separate AGENT=upstream
. tests/upstream/swap/parts.sh
cd "$HOME"
ip address add "$NODE/24" dev eth0
start_api

if [ "$SIDE" = upstream ]; then
    start_runtime
    start_agent
    echo '{"cniVersion": "0.4.0", "name": "pods", "plugins": ['"$(cat /etc/cni/net.d/10-pods.conf)"',
        {"type": "portmap", "capabilities": {"portMappings": true}}, {"type": "bandwidth", "capabilities": {"bandwidth": true}}]}' \
        >/etc/cni/net.d/00-pods.conflist
    pids=(kubelet.pid containerd.pid)
else
    if [ "$SIDE" = crun ]; then
        cp -a "$CACHE"/hosts/crun/usr/{bin,lib} /usr/local/
        ldconfig
        # crun refuses a hierarchy of cgroup v2 beside those of v1.
        while umount /sys/fs/cgroup/unified 2>/dev/null; do :; done
    fi
    ln -s "$HOME"/{kontiki,kontiki-containerd}.log /run/
    "$KONTIKI" install agent --join "$SERVER" --token-file /var/lib/kontiki/server/agent-token --node-ip "$NODE" \
        --data-dir /var/lib/kontiki-node
    sh "$REPOSITORY/examples/images/build" .
    ctr --address /run/kontiki-containerd/containerd.sock -n k8s.io images import busybox.tar
    pids=(/run/kontiki.pid /run/kontiki-containerd.pid)
fi
kubectl wait node --all --for condition=Ready --timeout 120s
cat kontiki-server.pid "${pids[@]}" | xargs python3 "$REPOSITORY/benches/machine/node.py" "$SERVER" >"$ROWS"
