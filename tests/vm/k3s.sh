#!/bin/sh
# A cluster of k3s is imported in IPVS mode. Its Traefik keeps the addresses of the hosts, and these keep their other ports.
# With version 0.4.0, which locks both hosts out, the story also shows that the changelog's commands and an upgrade free them.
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

# switch_to HOST PROGRAM
switch_to() {
    [ "$1" = one ] && root='' || root=/var/lib/machines/two
    ln -f "$2" "$root/usr/bin/kontiki"
    on "$1" systemctl restart --no-block kontiki
}

console_ends_lockout() {
    step "the commands of the changelog free the agent, until version 0.4.0 starts again"
    # The last command fails, because this cluster has no table for IPv6.
    on two sh /story/way-back-in.sh || true
    eventually is_open outside 10.0.0.12:22
    on two systemctl start --no-block kontiki
    shows '*refused*' is_open outside 10.0.0.12:22
}

upgrade_ends_lockout() {
    step "version 0.4.0 locks both hosts out"
    ln /usr/bin/kontiki kontiki-new
    switch_to two kontiki-0.4.0
    shows '*refused*' is_open outside 10.0.0.12:22
    console_ends_lockout
    switch_to one kontiki-0.4.0
    shows '*refused*' is_open outside 10.0.0.11:22

    step "the upgrade frees the agent while it has no API, and then the server"
    switch_to two kontiki-new
    eventually is_open outside 10.0.0.12:22
    switch_to one kontiki-new
    everything_answers
}

for host in one two; do on $host systemd-run --quiet socat TCP-LISTEN:22,fork,reuseaddr EXEC:true; done

step "the datastore is imported"
dpkg --install /story/kontiki.deb >/dev/null
# Version 0.4.0 refuses a cluster that a later version has created, because of its feature level.
if [ -e kontiki-0.4.0 ]; then importer=./kontiki-0.4.0; else importer=kontiki; fi
plainly $importer import state.db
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

[ ! -e kontiki-0.4.0 ] || upgrade_ends_lockout

step "the status warns while a host has a device such as Calico gives its pods"
ip link add cali0123456789a type dummy
shows '*NodeEgressPolicyGap*' kontiki status
step "done"
