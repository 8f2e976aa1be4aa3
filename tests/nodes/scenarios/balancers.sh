#!/bin/bash
# Services of type LoadBalancer in a cluster with both address families, and the ports of the service proxy.

addresses() { field "service/$1" '.status.loadBalancer.ingress[*].ip'; }
pool() { kubectl -n kube-system create configmap load-balancer --from-literal "addresses=$1" --dry-run=client -o yaml | kubectl apply -f - >/dev/null; }
holders() {
    for host in server-0 agent-0 agent-1; do
        [ -z "$(ip -n "kontiki-${FOLDER##*/}-$host" addr show dev eth0 to "$1")" ] || echo "$host"
    done
}

shows '*default*' kubectl get serviceaccounts
site web agent-0
site twin agent-1
change service/web '{type: LoadBalancer, ipFamilyPolicy: RequireDualStack}'
shows '172.30.0.101 172.30.0.102 172.30.0.1 fd00:172:30::65 fd00:172:30::66 fd00:172:30::1' addresses web
shows 'web' fetch 172.30.0.102
shows 'web' fetch '[fd00:172:30::1]'
shows '*Address: fd00:10:96:*' kubectl exec web -- nslookup -type=aaaa web.default.svc.cluster.local
shows '*coredns_dns_requests_total*AAAA*' on agent-0 curl -s --noproxy '*' 127.0.0.1:10249/metrics
shows '*"healthy":true*' fetch 172.30.0.101:10256/healthz

apply v1 Service foreign 'spec: {type: LoadBalancer, loadBalancerClass: example.com/other, ports: [{port: 81}]}'
apply v1 Service second 'spec: {type: LoadBalancer, ports: [{port: 80}]}'
shows '*the Service default/web has port 80*' kubectl describe service second
pool 'nonsense'
shows '*"nonsense" is not an address*' kubectl describe service second
shows 'web' fetch 172.30.0.102
change service/second '{type: ClusterIP}'
shows '' field service/second .status.conditions

# The first address of each family belongs to another machine.
card=$(outside ip -brief address show to 172.30.0.254 | cut -d' ' -f1)
outside ip address add fd00:172:30::209/64 dev "${card%@*}" nodad preferred_lft 0
pool '172.30.0.254, 172.30.0.210, fd00:172:30::209, fd00:172:30::210'
shows '172.30.0.210 fd00:172:30::210' addresses web
shows '' addresses foreign
shows 'web' fetch 172.30.0.210
shows '*(7)*' fetch 172.30.0.210:10256/healthz
for url in 172.30.0.210 '[fd00:172:30::210]'; do
    address=${url//[][]/}
    shows '+([a-z])-?' holders "$address"
    holder=$(holders "$address")
    cluster pause "$holder"
    began=${EPOCHREALTIME/./}
    shows "!(|*$holder*)" holders "$address"
    shows 'web' fetch "$url"
    echo "$address answered on another node than $holder after $(((${EPOCHREALTIME/./} - began) / 1000)) ms" >&2
    cluster resume "$holder"
done

change service/web '{externalTrafficPolicy: Local}'
shows 'agent-0' holders 172.30.0.210
# Another program removes the address.
shows 'removed' on agent-0 sh -c 'ip address delete 172.30.0.210/32 dev eth0 && echo removed'
shows 'agent-0' holders 172.30.0.210
shows '*REMOTE_ADDR=*172.30.0.254*' fetch 172.30.0.210/cgi-bin/env
port=$(field service/web .spec.healthCheckNodePort)
shows '*200 OK*"localEndpoints":1*' fetch -i "172.30.0.101:$port"
shows '*503*"localEndpoints":0*' fetch -i "172.30.0.102:$port"
# A second Service joins at the address, and keeps it without the first one.
kubectl annotate service web metallb.universe.tf/allow-shared-ip=web >/dev/null
apply v1 Service 'joined, annotations: {metallb.io/allow-shared-ip: web}' 'spec: {type: LoadBalancer, externalTrafficPolicy: Local,
    selector: {run: web}, ports: [{name: a, port: 80, protocol: UDP}, {name: b, port: 82, targetPort: 80}]}'
shows '172.30.0.210' addresses joined
shows 'web?web' fetch 172.30.0.210 172.30.0.210:82
remove service web
shows '*(7)*' fetch 172.30.0.210
shows 'web' fetch 172.30.0.210:82
remove service joined
shows '' holders 172.30.0.210

# With topology-mode, each node uses the backend of its zone.
kubectl label node agent-0 topology.kubernetes.io/zone=a >/dev/null
kubectl label node agent-1 topology.kubernetes.io/zone=b >/dev/null
kubectl label pod web twin zoned=yes >/dev/null
apply v1 Service 'zoned, annotations: {service.kubernetes.io/topology-mode: Auto}' \
    'spec: {type: NodePort, selector: {zoned: "yes"}, ports: [{port: 80, nodePort: 30080}]}'
backends() { for node in 101 102; do fetch --no-globoff "172.30.0.$node:30080/?[1-20]" --fail-early | sort -u; done; }
shows 'web?twin' backends
