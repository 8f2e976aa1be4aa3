#!/bin/sh
# A cluster of k3s is imported in IPVS mode. Its Traefik keeps the addresses of the hosts, and these keep their other ports.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

everything_answers() {
    step "Traefik, SSH and the API answer at the addresses of the hosts"
    for from in outside one two left; do
        for address in 10.0.0.11 10.0.0.12; do
            shows 'right sees *' get $from $address
            shows 'right sees *' get $from $address:31080
            [ $from = left ] || eventually is_open $from $address:22
        done
    done
    eventually is_open two 10.0.0.11:6443
    eventually is_open outside 10.0.0.11:6444
    shows right kubectl exec right -- hostname
}

for host in one two; do on $host systemd-run --quiet socat TCP-LISTEN:22,fork,reuseaddr EXEC:true; done

step "the datastore is imported"
dpkg --install /story/kontiki.deb >/dev/null
plainly kontiki import state.db
install_hosts "$(sed -n 's/^next: .* --no-agent//p' output)" ''
kubectl delete node node >/dev/null
start_peers
shows '10.0.0.11 10.0.0.12' kubectl get -n kube-system service/traefik -o 'jsonpath={..ingress..ip}'
everything_answers

step "a port for SSH is left to the hosts, and an event says so"
kubectl patch -n kube-system service/traefik -p 'spec: {ports: [{name: git, port: 22}]}' >/dev/null
shows '*PartlyServed*port 22 of 10.0.0.11*' kubectl events -n kube-system --for service/traefik
everything_answers
kubectl patch -n kube-system service/traefik --type json -p '[{"op": "remove", "path": "/spec/ports/0"}]' >/dev/null

step "the status warns while a host has a device such as Calico gives its pods"
ip link add cali0123456789a type dummy
shows '*NodeEgressPolicyGap*' kontiki status
step "done"
