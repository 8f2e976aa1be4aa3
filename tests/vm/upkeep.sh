#!/bin/sh
# Under systemd and in IPVS mode, system-upgrade-controller upgrades a server and a worker node, and kured reboots the worker.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

PATIENCE=600

service() { on "$1" systemctl show --property MainPID --value kontiki; }
containers() { kubectl get pods left right -o 'jsonpath={..containerID} {..startedAt}'; }

upgrade_hosts() {
    step "a Plan upgrades both hosts"
    before=$(containers)
    kubectl apply --validate=false -f controller.yaml >/dev/null
    eventually kubectl get plans --all-namespaces
    kubectl apply --validate=false -f plan.yaml >/dev/null
    shows True kubectl -n system-upgrade get plan kontiki -o 'jsonpath={.status.conditions[?(@.type=="Complete")].status}'
    kubectl -n system-upgrade logs -l upgrade.cattle.io/plan=kontiki --tail=-1

    for host in one two; do
        on $host cmp "/proc/$(service $host)/exe" /usr/local/lib/kontiki-upgrade/new/kontiki
        shows new on $host cat /usr/local/lib/kontiki-upgrade/running
    done
    shows 'install ok installed' dpkg-query --show --showformat '${Status}' kontiki
    shows "$before" containers
    uses ipvs
    pods_connect eth0
    kubectl delete namespace system-upgrade >/dev/null
}

reboot_worker() {
    step "kured reboots the worker"
    kubectl apply --validate=false -f add-on.yaml >/dev/null
    kubectl -n kube-system patch daemonset kured --patch-file kured-patch.yaml >/dev/null
    kubectl -n kube-system set env daemonset/kured KURED_PERIOD=15s >/dev/null
    kubectl -n kube-system rollout status daemonset/kured --timeout=600s >/dev/null

    on two touch /var/run/reboot-required
    shows 1 systemctl show --property NRestarts --value two
    shows '*Uncordoning node two*' kubectl -n kube-system logs -l name=kured --tail=-1
    shows '' kubectl get node two -o 'jsonpath={.spec.unschedulable}'
    uses ipvs
    shows 'left sees *' get outside 10.0.0.12:30081

    # The server cannot reboot, because this story runs on it.
    step "the check of kured lets the server reboot"
    kubectl -n kube-system set env daemonset/kured KURED_REBOOT_COMMAND='touch /run/rebooted' >/dev/null
    kubectl -n kube-system rollout status daemonset/kured --timeout=600s >/dev/null
    touch /var/run/reboot-required
    eventually test -e /run/rebooted
}

# The installed program differs from that of the release by a byte.
step "the server is installed from a package, and the worker from a file"
dpkg --install /story/kontiki.deb >/dev/null
echo >>/usr/bin/kontiki
plainly kontiki install server
cp /usr/bin/kontiki /story/
cp /var/lib/kontiki/server/agent-token token
plainly on two /story/kontiki install agent --join https://10.0.0.11:6443 --token-file /story/token
start_peers

upgrade_hosts
reboot_worker
step "done"
