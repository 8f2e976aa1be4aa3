#!/bin/sh
# Calico is the network of two hosts, from its published manifest, beside Kontiki's Services in both modes and its DNS server.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

PATIENCE=300 PAUSE=5

install_calico() {
    step "Calico starts"
    # The command of docs/operate/pod-network.md.
    sed -e 's/# \(- name: CALICO_IPV4POOL_CIDR\)/\1/' -e 's|#   value: "192.168.0.0/16"|  value: "10.244.0.0/16"|' add-on.yaml | create
    plainly kubectl rollout status -n kube-system --timeout=${PATIENCE}s deployment/calico-kube-controllers
}

reaches_api() { on right busybox nc -w 2 10.96.0.1 443 -e true; }

egress_policy_holds() {
    step "a policy for egress stops the way to the API on the other host"
    eventually reaches_api
    create <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-pods}
spec: {podSelector: {matchLabels: {peer: right}}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}}]}]}
END
    shows '*exit code 1' with_exit_code reaches_api
    # Calico checks a packet of IPVS when it leaves the host's network stack, which one for the host's own DNS server never does.
    shows 'left sees *' get right to-left:81
}

# With --cni none, that is the default. Calico finds out the mode when it starts.
switch_to_nftables() {
    for host in one two; do on $host sed -i '/^proxy-mode:/d' /etc/kontiki/config.yaml; done
    restart_kontiki
    uses nftables
    has_no_restarts kube-system
    kubectl delete pods -n kube-system --selector k8s-app=calico-node >/dev/null
    shows 'true true' kubectl get pods -n kube-system -l k8s-app=calico-node -o 'jsonpath={.items[*].status.containerStatuses[0].ready}'
}

dns_needs_a_rule() {
    step "in nftables mode, the policy also stops DNS, until it allows the port on the nodes"
    shows '*no answer' get right to-left:81
    shows 'left sees *' get right "$(address left):8080"
    create <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: dns}
spec:
  podSelector: {matchLabels: {peer: right}}
  policyTypes: [Egress]
  egress: [{to: [{ipBlock: {cidr: 10.0.0.0/24}}], ports: [{port: 10053, protocol: UDP}, {port: 10053, protocol: TCP}]}]
END
    shows 'left sees *' get right to-left:81
}

# The container of the second host lacks what systemd mounts on a real one.
on two sh -ec 'mount -o remount,rw /sys; mkdir /sys/fs/bpf; mount -t bpf bpf /sys/fs/bpf'
install_server --cni none --proxy-mode ipvs
install_calico
install_agent --cni none --proxy-mode ipvs
start_peers
shows '10.244.* dev cali*' ip route get "$(address left)"
pods_connect eth0
outside_connects
isolate
policy_holds
egress_policy_holds
shows '*NodeEgressPolicyGap*' kontiki status
switch_to_nftables
dns_needs_a_rule
policy_holds
shows '*Cluster       healthy*' kontiki status
step "a deleted pod leaves no device"
device=$(ip route get "$(address left)" | grep -o 'cali[0-9a-f]*')
kubectl delete pod left >/dev/null
shows '*does not exist*' ip link show "$device"
step "done"
