#!/bin/sh
# Upstream's tests that need a real host, on Debian 13 with cgroup v2, the systemd driver and containerd 2. They are the rows of
# rest.tsv that name this file. KONTIKI_TEST_FOCUS selects rows by a regular expression, and KONTIKI_TEST_EVERY=N takes every Nth of
# each group.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

# The tests stop the service of a node, so the API is on the other host.
install_apart() {
    step "the host two is a server, and the host one is the only node"
    dpkg --install /story/kontiki.deb >/dev/null
    ln /usr/bin/kontiki /var/lib/machines/two/usr/bin/
    plainly on two kontiki install server --no-agent --no-audit
    plainly kontiki install agent --join https://10.0.0.12:6443 --token-file /var/lib/machines/two/var/lib/kontiki/server/agent-token

    sed 's|server: .*|server: https://10.0.0.12:6443|' "/var/lib/machines/two$KUBECONFIG" >/story/kubeconfig
    KUBECONFIG=/story/kubeconfig
    shows 'containerd://2.*' kubectl get node one -o 'jsonpath={.status.nodeInfo.containerRuntimeVersion}'
    shows active systemctl is-active kubepods.slice
}

allow_ssh_to_kubelet() {
    export KUBE_SSH_USER=root KUBE_SSH_KEY_PATH=/story/key
    ssh-keygen -q -t ed25519 -N '' -f /story/key
    install -D -m 600 /story/key.pub /root/.ssh/authorized_keys
    echo 'UsePAM no' >/etc/ssh/sshd_config.d/story.conf

    ln -s "$(systemctl show kontiki --property FragmentPath --value)" /etc/systemd/system/kubelet.service
    systemctl daemon-reload
    systemctl start ssh
}

# Prints by how many MiB the node's working set differs from what the kubelet computes from the root cgroup.
working_set_error() {
    reported=$(kubectl get --raw /api/v1/nodes/one/proxy/metrics/resource | awk '$1 == "node_memory_working_set_bytes" {print $2}')
    awk -v reported="$reported" '{bytes[$1] = $2}
        END {printf "%d", (reported - bytes["anon"] - bytes["file"] + bytes["inactive_file"]) / 1048576}' /sys/fs/cgroup/memory.stat
}
# The memory of kubectl is part of only one figure.
has_working_set_of_kubelet() { error=$(working_set_error) && echo "$error MiB" && [ "${error#-}" -lt 30 ]; }

install_apart
eventually has_working_set_of_kubelet
allow_ssh_to_kubelet
run_suite --focus="$(cat focus)"
