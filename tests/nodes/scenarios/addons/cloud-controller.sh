#!/bin/bash
# Hetzner's cloud-controller-manager, on a server and agents. It initializes nodes, deletes the Node of a machine that is gone, and
# gives Services a load balancer. Its cloud is programs/cloud.py, in the network of the hosts. As with its published manifest, the
# machines have no private network. It then lists only external addresses, and never asks a metadata service.
# PROJECTS/cloud-controller has the manifest ccm.yaml and the static program hcloud-cloud-controller-manager.

published=$PROJECTS/cloud-controller
MANAGER=hcloud-cloud-controller-manager
CLOUD=172.30.0.254 BALANCER=198.51.100.7
UNINITIALIZED=node.cloudprovider.kubernetes.io/uninitialized

declare -A NUMBER=([server-0]=1 [agent-0]=101 [agent-1]=102)

# rent HOST…: these are the machines of the cloud. The number of each is the end of its address.
rent() {
    for host; do echo "${NUMBER[$host]} $host 172.30.0.${NUMBER[$host]}"; done >machines.new
    mv machines.new machines
}

is_initialized() {
    local number=${NUMBER[$1]} labels=.metadata.labels
    shows "hcloud://$number" field "node/$1" '.spec.providerID}{.spec.taints'
    shows "172.30.0.$number" field "node/$1" '.status.addresses[?(@.type=="ExternalIP")].address'
    PATIENCE=0 shows '' field "node/$1" '.status.addresses[?(@.type=="InternalIP")]'
    shows 'cx23 fsn1' field "node/$1" "$labels.node\.kubernetes\.io/instance-type} {$labels.topology\.kubernetes\.io/region"
}

# balances SERVICE PORT HOST…: the load balancer has these hosts as targets, and each of them passes a request on.
balances() {
    shows $BALANCER field "service/$1" '.status.loadBalancer.ingress[*].ip'
    shows "$(for host in "${@:3}"; do echo "${NUMBER[$host]}"; done | xargs)" targets "$2"
    shows "$(for _ in "${@:3}"; do echo web; done)" ask_each "${@:2}"
    shows 'web' kubectl exec client -- timeout 5 wget -qO- "$BALANCER:$2"
}
ask_each() { for _ in "${@:2}"; do fetch "$BALANCER:$1"; done; }
targets() {
    fetch $CLOUD:8000/v1/load_balancers | python3 -c 'import json, sys
for balancer in json.load(sys.stdin)["load_balancers"]:
    if any(service["listen_port"] == int(sys.argv[1]) for service in balancer["services"]):
        print(*sorted(target["server"]["id"] for target in balancer["targets"]))' "$1"
}

step 'with a cloud provider, a new node waits, and a Service gets no address from Kontiki'
export KONTIKI_CLOUD_PROVIDER=external
for host in server-0 agent-0; do cluster restart $host; done
shows '172.30.0.101' field node/agent-0 '.metadata.annotations.alpha\.kubernetes\.io/provided-node-ip'
cluster node add --timeout "$PATIENCE"
shows $UNINITIALIZED field node/agent-1 '.spec.taints[*].key'
site web agent-0
pod client '' 'nodeName: server-0'
kubectl expose pod web --name first --type LoadBalancer --port 8080 --target-port 80 >/dev/null
runs web
PATIENCE=0 shows '' field service/first .status.loadBalancer.ingress
# As with a kubelet, the nodes that had registered before need the taint to be initialized.
kubectl taint nodes server-0 agent-0 $UNINITIALIZED=true:NoSchedule >/dev/null

step 'the manager initializes the nodes'
rent server-0 agent-0 agent-1
outside ip address add $BALANCER/32 dev lo
nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" python3 -Bu "$HERE/programs/cloud.py" $CLOUD $BALANCER 2>cloud.log &
eventually fetch -f $CLOUD:8000/v1/servers
install -D "$published/$MANAGER" "image/bin/$MANAGER"
load_image "$(image_in "$published/ccm.yaml" $MANAGER)" image --entrypoint "/bin/$MANAGER"
kubectl -n kube-system create secret generic hcloud --from-literal "token=$(printf '%064d' 0)" >/dev/null
# The endpoint is set before the first pod starts. The selector keeps that pod off the host that the test deletes.
sed -e "s|^          env:|&\n            - {name: HCLOUD_ENDPOINT, value: 'http://$CLOUD:8000/v1'}|" \
    -e "s|^          env:|&\n            - {name: HCLOUD_LOAD_BALANCERS_LOCATION, value: fsn1}|" \
    -e "s|^          env:|&\n            - {name: HCLOUD_LOAD_BALANCERS_DISABLE_IPV6, value: 'true'}|" \
    -e 's|^      dnsPolicy:|      nodeSelector: {kubernetes.io/hostname: agent-0}\n&|' "$published/ccm.yaml" >ccm.yaml
grep -q HCLOUD_ENDPOINT ccm.yaml
kubectl apply -f ccm.yaml >/dev/null
for host in server-0 agent-0 agent-1; do is_initialized $host; done

step 'the load balancer reaches a pod through every node'
balances first 8080 server-0 agent-0 agent-1

step 'Kontiki restarts on all hosts'
for host in server-0 agent-0 agent-1; do crash $host; done
for host in server-0 agent-0 agent-1; do is_initialized $host; done
balances first 8080 server-0 agent-0 agent-1
shows 'waits' kubectl logs client
shows 'Cluster*healthy*3 of 3 Ready*' admin status

step 'the Node of a deleted machine is deleted'
cluster kill --containers agent-1
rent server-0 agent-0
PAUSE=2 shows 'agent-0 server-0' field nodes '.items[*].metadata.name'
balances first 8080 server-0 agent-0
shows 'Cluster*healthy*2 of 2 Ready*' admin status

step 'the machine returns as a new node, and a new Service gets a load balancer'
rent server-0 agent-0 agent-1
cluster restart agent-1
is_initialized agent-1
kubectl expose pod web --name second --type LoadBalancer --port 8081 --target-port 80 >/dev/null
balances second 8081 server-0 agent-0 agent-1
site late agent-1
shows 'late' kubectl exec client -- timeout 5 wget -qO- late
