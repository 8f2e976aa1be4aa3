#!/bin/bash
# A cluster without the built-in network, whose CNI plugin takes addresses from a range of its own.

shows 'False False' field nodes '.items[*].status.conditions[?(@.type=="Ready")].status'
# connect HOST NUMBER OTHER GATEWAY: the host's pods get 192.168.NUMBER.0/24, and those of the other are behind the gateway.
connect() {
    on "$1" ip route add "192.168.$3.0/24" via "$4"
    echo '{"cniVersion": "0.4.0", "name": "own", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
        "ipam": {"type": "host-local", "subnet": "192.168.'"$2"'.0/24"}}]}' |
        on "$1" sh -c 'cat >/etc/cni/net.d/new && mv /etc/cni/net.d/new /etc/cni/net.d/own.conflist'
}
connect server-0 1 2 172.30.0.101
connect agent-0 2 1 172.30.0.1
shows 'True True' field nodes '.items[*].status.conditions[?(@.type=="Ready")].status'
shows '*default*' kubectl get serviceaccounts
name=web.default.svc.cluster.local
site web server-0
shows "*Address: $(field service/web .spec.clusterIP)*" on agent-0 busybox nslookup -type=a "$name" 172.30.0.101:10053

# The first query of a pod is answered, before its status has an address.
apply v1 Pod client "spec: {nodeName: agent-0, terminationGracePeriodSeconds: 0,
  containers: [{name: main, image: 'busybox:1.36', command: [sh, -c, 'nslookup -type=a $name; echo asked; sleep 9999']}]}"
shows '*asked' kubectl logs client
PATIENCE=0 shows "*Name:?$name*" kubectl logs client
shows '192.168.2.*' field pod/client .status.podIP
address=$(field pod/client .status.podIP)

# A Service sees the address of the pod, on which the policies of a plugin rely. A pod is no client from outside.
source_at() { kubectl exec client -- timeout 2 wget -qO- "$1/cgi-bin/env" | grep REMOTE_ADDR; }
shows "*:$address?" source_at "$name"
change service/web '{type: NodePort, externalTrafficPolicy: Local}'
shows "*:$address?" source_at "172.30.0.101:$(field service/web '.spec.ports[0].nodePort')"

# The node finds its pods again after a crash, and after the loss of its rules.
crash agent-0
shows "*:$address?" source_at "$name"
on agent-0 nft flush ruleset
shows "*:$address?" source_at "$name"
# Calico and Cilium find the backend of iptables by this chain.
shows '*:KUBE-IPTABLES-HINT *' on agent-0 iptables-nft-save -t mangle

# Others are refused: a neighbour, an address beside that of a pod, and that of a pod that has gone.
ask_from() {
    outside ip route replace 172.30.0.101 dev br0 src "$1"
    outside busybox nslookup -type=a "$name" 172.30.0.101:10053
}
shows '*REFUSED*' ask_from 172.30.0.254
remove pod client
for other in 192.168.2.200 "$address"; do
    outside ip address add "$other" dev br0
    on agent-0 ip route add "$other" via 172.30.0.254
    shows '*REFUSED*' ask_from "$other"
done
shows '*elements = { 10.244.0.0/16 }*' on agent-0 nft list set ip kontiki pods
