#!/bin/sh
# MetalLB is the load balancer of two hosts in IPVS mode: with a free address, and with the address of a host, as on a rented server.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

PATIENCE=300 PAUSE=5

create_pool() {
    create <<END
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: main, namespace: metallb-system}
spec: {addresses: [10.0.0.240/32, 10.0.0.12/32]}
END
}

install_metallb() {
    step "MetalLB starts"
    kubectl create namespace metallb-system >/dev/null
    create <add-on.yaml
    plainly kubectl rollout status -n metallb-system --timeout=${PATIENCE}s daemonset/metallb-speaker
    eventually create_pool
    create <<END
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: main, namespace: metallb-system}
END
}

answers_at() { for from in outside one two left right; do shows 'right sees *' get $from "$1"; done; }
change() { kubectl patch service to-right -p "spec: $1" >/dev/null; }
arp_replies() { on outside busybox arping -b -c 1 -w 2 -I eth0 10.0.0.240 | grep -o '\[[0-9a-f:]*\]'; }

install_hosts '' '--disable servicelb'
start_peers
install_metallb

step "a free address answers, also at port 22, and no host has it"
change '{ports: [{name: web, port: 80}, {name: git, port: 22, targetPort: 8080}]}'
answers_at 10.0.0.240
answers_at 10.0.0.240:22
for host in one two; do shows '' on $host ip address show to 10.0.0.240; done

step "with the policy Local, the host with the pod answers ARP, and the pod sees its client"
change '{externalTrafficPolicy: Local}'
shows '?02:00:00:00:00:12?' arp_replies
shows 'right sees 10.0.0.1' get outside 10.0.0.240
restart_kontiki
answers_at 10.0.0.240

step "the address of a host answers, and the host keeps its ports"
change '{loadBalancerIP: 10.0.0.12}'
answers_at 10.0.0.12
shows '*refused*' get outside 10.0.0.12:22
shows 'left sees *' get outside 10.0.0.12:30081
shows right kubectl exec right -- hostname
step "done"
