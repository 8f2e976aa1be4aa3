# Sourced by short.sh: what clients notice while the process of a host is down. No request is repeated.
# shellcheck shell=sh

restarts_are_invisible() {
    kubectl create ingress left --rule '/*=to-left:81' >/dev/null
    shows '3[0-9][0-9][0-9][0-9]' node_port_of_ingress
    ingress_port=$(node_port_of_ingress)
    shows 'left sees *' get outside "10.0.0.12:$ingress_port"
    # That of DNS, and two of the ingress.
    shows 3 held_sockets

    another_node_resolves
    clients_wait
}

node_port_of_ingress() {
    kubectl get service ingress -n kontiki-ingress -o 'jsonpath={.spec.ports[?(@.port==80)].nodePort}'
}

held_sockets() { on two systemctl show --property NFileDescriptorStore --value kontiki; }

# once PLACE URL: the pod `left` answers the first request.
once() {
    began=$(seconds_up)
    page=$(on "$1" busybox timeout 60 busybox wget -q -O- "http://$2" 2>&1) || true
    case $page in 'left sees '*) echo "$2 took $(($(seconds_up) - began)) s" ;; *) fail "$2 from $1: $page" ;; esac
}

another_node_resolves() {
    step "a stop frees the ports, and the other node answers lookups"
    on two systemctl stop kontiki
    shows '*refused*' get outside "10.0.0.12:$ingress_port"
    once right to-left:81
    on two busybox nslookup -type=a to-left.default.svc.cluster.local 10.96.0.10 >/dev/null || fail "the host resolves no name"
    on two systemctl start kontiki
    shows 'left sees *' get outside "10.0.0.12:$ingress_port"
}

clients_wait() {
    step "clients wait after a crash and during a restart"
    on two systemctl kill --signal KILL kontiki
    once outside "10.0.0.12:$ingress_port" &
    once right to-left:81
    wait $!

    on two systemctl restart kontiki
    once outside "10.0.0.12:$ingress_port"
    shows 3 held_sockets

}
