#!/bin/bash
# A worker node moves behind a router that translates its address and lets it reach only server-1.

export NO_PROXY=172.30.0.0/24,127.0.0.1
switch=kontiki-${FOLDER##*/}
tunnel() { field node/agent-0 '.metadata.annotations.kontiki\.local/tunnel'; }
# via N WORD…: runs kubectl against the server with the address 172.30.0.N.
via() { outside timeout 60 kubectl --server "https://172.30.0.$1:6443" "${@:2}"; }
# asks CERTIFICATE KEY ARGUMENT…: prints the status of a request for a tunnel at server-1.
asks() {
    fetch --http1.1 -o /dev/null -w '%{http_code}' --cacert agent-0/agent/ca.crt --cert "$1" --key "$2" -X POST "${@:3}" \
        -H 'Connection: upgrade' -H 'Upgrade: kontiki-tunnel/1' https://172.30.0.2:6443/kontiki/v1/tunnel
}

shows '*default*' kubectl get serviceaccounts
apply v1 Pod web "spec: {nodeName: agent-0, terminationGracePeriodSeconds: 0, containers: [{name: main, image: 'busybox:1.36', stdin: true,
    command: [sh, -c, 'mkdir /w; echo page >/w/index.html; httpd -h /w; echo waits; while read line; do echo got \$line; done']}]}"
runs web
shows 'waits' kubectl logs web
shows '' tunnel
# Behind the router, the node could not learn of server-1 any more.
shows '*172.30.0.2:6443*' cat agent-0/agent/servers

# The router lives as long as its process. It answers ARP requests of the node for all other addresses.
unshare --net sleep 600 &
router=$!
routes() { nsenter --net -t "$router" "$@"; }
shows '1' sh -c "[ \$(readlink /proc/$router/ns/net) != \$(readlink /proc/self/ns/net) ] && echo 1"
ip -n "$switch" link add router type veth peer name wan netns "$router"
ip -n "$switch" link set router master br0 up
ip -n "$switch" link set h101 netns "$router"
routes sh -ec 'ip addr add 172.30.0.200/24 dev wan; ip link set wan up; ip link set h101 up; ip route add 172.30.0.101 dev h101
    sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.h101.proxy_arp=1 net.ipv4.neigh.h101.proxy_delay=0'
routes nft -f - <<'END'
table ip router {
    chain forward {
        type filter hook forward priority 0; policy drop
        ct state established accept
        iifname h101 ip daddr 172.30.0.2 accept
        iifname h101 reject
    }
    chain outgoing { type nat hook postrouting priority srcnat; oifname wan masquerade; }
}
END
ip -n "$switch-agent-0" neigh flush all

shows 'true' tunnel
for server in 1 2 3; do
    shows 'waits*' via "$server" logs web
    shows 'page' via "$server" exec web -- cat /w/index.html
    shows 'ok' via "$server" get --raw /api/v1/nodes/agent-0/proxy/healthz
done
shows 'curl: (28)*' fetch -k -m 0.5 https://172.30.0.101:10250/healthz

# More than the window of a stream in both directions, with both protocols of kubectl.
head -c 3000000 /dev/urandom >sent
for websockets in true false; do
    KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$websockets via 1 exec -i web -- cat <sent >received
    cmp sent received
done
nsenter "--net=/run/netns/$switch" kubectl --server https://172.30.0.3:6443 port-forward web 8080:80 >/dev/null &
shows 'page' fetch http://127.0.0.1:8080/
while sleep 0.3; do echo again; done |
    nsenter "--net=/run/netns/$switch" kubectl --server https://172.30.0.3:6443 attach -qi web >attached &
shows '*got again*' cat attached

# Neither an administrator nor a node gets a stream of a tunnel, and an administrator opens none.
for part in certificate key; do
    kubectl config view --raw -o "jsonpath={.users[0].user.client-$part-data}" | base64 -d >"admin.$part"
done
shows '403' asks admin.certificate admin.key
shows '403' asks admin.certificate admin.key -H 'Impersonate-User: system:node:agent-0' -H 'Impersonate-Group: system:nodes'
shows '403' asks admin.certificate admin.key -H 'Kontiki-Relay: agent-0'
shows '403' asks agent-0/agent/client.pem agent-0/agent/client.pem -H 'Kontiki-Relay: agent-0'

# It ends with a crash of the node.
NODE=agent-0
# shellcheck source=tests/nodes/scenarios/streams.sh
. "$HERE/streams.sh"
shows 'page' via 1 exec web -- cat /w/index.html
crash server-1
shows 'page' via 1 exec web -- cat /w/index.html
