#!/bin/bash
# Istio in ambient mode, from its four charts with their defaults, on a server and an agent. Clients on the server ask a Service
# whose pod is on the agent. The requests use mutual TLS, and an AuthorizationPolicy admits one service account. Probes pass all
# policies, and the ingress proxy does not. This holds for old and new pods after a restart of Kontiki, and of the hosts.
#
# The folder PROJECTS/istio has charts/{base,istiod,cni,ztunnel} and bin/{pilot-discovery,install-cni,istio-cni,ztunnel}.

ISTIO=$PROJECTS/istio
HOSTS=(server-0 agent-0)
ACCOUNTS=cluster.local/ns/default/sa
RESET='wget: *@(reset by peer|error getting response)*'

system() { kubectl -n istio-system "$@"; }

# chart VERB NAME: runs helm for a chart.
chart() { helm "$1" "istio-$2" "$ISTIO/charts/$2" -n istio-system --set profile=ambient; }

# load_image_of CHART IMAGE [OPTION…]: loads the folder IMAGE under the name that the chart gives it.
load_image_of() {
    chart template "$1" >"$1.yaml"
    load_image "$(image_in "$1.yaml" "$2")" "$2" "${@:3}"
}

load_images() {
    install -D -t pilot/usr/local/bin "$ISTIO/bin/pilot-discovery"
    load_image_of istiod pilot --user 1337:1337 --entrypoint /usr/local/bin/pilot-discovery

    install -D -t ztunnel/usr/local/bin "$ISTIO/bin/ztunnel"
    with_libraries ztunnel "$ISTIO/bin/ztunnel"
    load_image_of ztunnel ztunnel --entrypoint /usr/local/bin/ztunnel \
        --env "ISTIO_META_ISTIO_VERSION=$(sed -n 's/^appVersion: //p' "$ISTIO/charts/ztunnel/Chart.yaml")"

    # As the published image, this one has both backends of iptables, and the agent chooses.
    local extensions=(/usr/lib/*/xtables/*.so) backend name
    install -D -t install-cni/usr/local/bin "$ISTIO/bin/install-cni"
    install -D -t install-cni/opt/cni/bin "$ISTIO/bin/istio-cni"
    install -D -t install-cni/usr/sbin /usr/sbin/xtables-{nft,legacy}-multi
    for backend in nft legacy; do
        for name in ip{,6}tables-$backend{,-save,-restore}; do ln -s xtables-$backend-multi "install-cni/usr/sbin/$name"; done
    done
    with_libraries install-cni /usr/sbin/xtables-{nft,legacy}-multi "${extensions[@]}"
    cp -P --parents -t install-cni "${extensions[@]}"
    install -D /dev/null install-cni/etc/nsswitch.conf
    load_image_of cni install-cni
}

# The CNI agent enters the network of process 1 of its node, which must not be that of the machine.
hosts_have_their_own_init() {
    local host network
    for host in "${HOSTS[@]}"; do
        network=$(on "$host" readlink /proc/1/ns/net)
        [ "$network" = "$(readlink "/proc/$(cat "$host/kontiki.pid")/ns/net")" ]
        [ "$network" != "$(readlink /proc/self/ns/net)" ]
    done
}

# server NAME: creates a pod on the agent with a Service. It is ready while it has the file /www/index.html.
server() {
    apply v1 Pod "$1, labels: {run: $1, role: server}" "spec: {nodeName: agent-0, serviceAccountName: web,
        terminationGracePeriodSeconds: 0, containers: [{name: main, image: 'busybox:1.36',
            command: [sh, -c, 'mkdir /www; echo $1 >/www/index.html; exec httpd -f -h /www'],
            readinessProbe: {httpGet: {path: /index.html, port: 80}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 1}}]}"
    apply v1 Service "$1" "spec: {selector: {run: $1}, ports: [{port: 80}]}"
}

# client NAME ACCOUNT [LABELS]: creates a pod on the server.
client() { pod "$1, labels: {${3:-}}" '' "nodeName: server-0, serviceAccountName: $2"; }

# ask CLIENT SERVICE
ask() { kubectl exec "$1" -- timeout 10 wget -qO- "$2"; }
readiness() { field "pod/$1" '.status.conditions[?(@.type=="Ready")].status'; }
ztunnel_of_agent() { system get pods -l app=ztunnel --field-selector spec.nodeName=agent-0 -o "jsonpath={.items[0]$1}"; }

# logged CLIENT SERVER: prints the last connection between two pods that the server's ztunnel has logged.
logged() {
    system logs "$(ztunnel_of_agent .metadata.name)" |
        grep "src.workload=\"$1\".*dst.workload=\"$2\".*direction=\"inbound\"" | tail -n 1
}

# attempt CLIENT SERVER: prints the answer and the log. While a policy or a pod is new, a request can fail for another reason.
attempt() { ask "$@" || true; logged "$@"; }

# identities ACCOUNT: the pattern of a logged connection from this account to a server, through the tunnel.
identities() { echo "*src.identity=\"spiffe://$ACCOUNTS/$1\"*dst.addr=*:15008*dst.identity=\"spiffe://$ACCOUNTS/web\"*"; }

# is_probed SERVER: the readiness follows the file, so probes arrive.
is_probed() {
    shows 'True' readiness "$1"
    kubectl exec "$1" -- mv /www/index.html /www/away
    shows 'False' readiness "$1"
    kubectl exec "$1" -- mv /www/away /www/index.html
    shows 'True' readiness "$1"
}

# is_guarded SERVER FRIEND STRANGER: only the first of the two clients gets an answer.
is_guarded() {
    shows "$1" ask "$2" "$1"
    shows "$(identities friend)" logged "$2" "$1"
    shows "$RESET$(identities stranger)policy rejection*" attempt "$3" "$1"
    shows "$RESET" ask plain "$1"
}

# through_ingress HOST: prints the status of a request to the ingress proxy of a host.
through_ingress() {
    fetch -o /dev/null -w '%{http_code}' -H 'Host: web.example' "$(field "node/$1" '.status.addresses[0].address')"
}

step 'a server runs before Istio is installed'
hosts_have_their_own_init
for account in web friend stranger; do kubectl create serviceaccount $account >/dev/null; done
server web
kubectl create ingress web --rule 'web.example/*=web:80' >/dev/null
load_images
shows 'True' readiness web

step 'Istio is installed'
kubectl create namespace istio-system >/dev/null
for name in base istiod cni ztunnel; do chart install $name >/dev/null; done
for workload in deployment/istiod daemonset/istio-cni-node daemonset/ztunnel; do
    system rollout status $workload --timeout "${PATIENCE}s" >/dev/null
done

step 'the running pod and new pods join the mesh, and use mutual TLS'
kubectl label namespace default istio.io/dataplane-mode=ambient >/dev/null
shows 'enabled' field pod/web '.metadata.annotations.ambient\.istio\.io/redirection'
client friend friend
client stranger stranger
client plain friend 'istio.io/dataplane-mode: none'
for name in friend stranger plain; do shows 'web' ask $name web; done
for name in friend stranger; do shows "$(identities $name)" logged $name web; done
connections() { on agent-0 curl -sS --noproxy '*' "$(ztunnel_of_agent .status.podIP):15020/metrics" | grep connections_opened; }
shows "*source_principal=\"spiffe://$ACCOUNTS/friend\"*connection_security_policy=\"mutual_tls\"*" connections
for host in "${HOSTS[@]}"; do shows '200' through_ingress "$host"; done

step 'STRICT refuses a client outside the mesh, and the ingress proxy on both nodes'
eventually apply security.istio.io/v1 PeerAuthentication default 'spec: {mtls: {mode: STRICT}}'
shows "$RESET" ask plain web
for host in "${HOSTS[@]}"; do shows '502' through_ingress "$host"; done
shows 'web' ask stranger web

step 'an AuthorizationPolicy admits one service account'
apply security.istio.io/v1 AuthorizationPolicy friends "spec: {selector: {matchLabels: {role: server}}, action: ALLOW,
    rules: [{from: [{source: {principals: [$ACCOUNTS/friend]}}]}]}"
is_guarded web friend stranger

step 'a NetworkPolicy must allow the port of the tunnel, and need not allow probes'
allow_ports() {
    apply networking.k8s.io/v1 NetworkPolicy servers "spec: {podSelector: {matchLabels: {role: server}},
        ingress: [{from: [{podSelector: {}}], ports: [$1]}]}"
}
allow_ports '{port: 80}'
# The tunnel of the first client is established, and a policy blocks only new connections.
client late web
shows '*exit code 143' ask late web
is_probed web
allow_ports '{port: 80}, {port: 15008}'
shows "$RESET" ask late web
remove pod late

step 'Kontiki restarts on both hosts'
for host in "${HOSTS[@]}"; do crash "$host"; done
is_guarded web friend stranger
is_probed web
server new-web
client new-friend friend
client new-stranger stranger
is_guarded new-web new-friend new-stranger
shows '502' through_ingress agent-0
shows '0' restarts istio-system
remove pod new-web new-friend new-stranger

step 'the hosts restart with their containers'
containers() { kubectl get pods -A -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'; }
before=$(containers)
for host in "${HOSTS[@]}"; do cluster kill --containers "$host"; done
"$KONTIKI" local start "${FOLDER##*/}" --timeout "$PATIENCE" >/dev/null
for container in $before; do shows "containerd:!(*${container#*:}*)" containers; done
is_guarded web friend stranger
is_probed web
shows 'Cluster*healthy*' admin status
