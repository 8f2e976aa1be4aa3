#!/bin/bash
# Traefik and MetalLB replace the built-in ingress proxy and load balancer of a cluster that uses both. Ingresses and an
# IngressRoute answer from outside through a middleware. Services keep their addresses over a restart of Kontiki, of the
# add-ons' pods, and of the hosts with their containers. At the start and at the end, the built-in parts run beside the add-ons.
# It needs one server and one agent.
#
# The folder PROJECTS has charts/traefik, charts/metallb, bin/metallb-controller and bin/metallb-speaker. Without it, Traefik
# runs from traefik-packaged.yaml, behind the built-in load balancer. The program traefik is that of conda-forge, in CACHE.

HOSTS=(server-0 agent-0)
POOL=172.30.0.210-172.30.0.219

addresses() { kubectl get "$@" -o 'jsonpath={.status.loadBalancer.ingress[*].ip}'; }
balancers() { kubectl get services -A --field-selector spec.type=LoadBalancer -o "jsonpath={range .items[*]}{$1}{end}"; }

# start_again FLAG…: stops Kontiki on all hosts, and starts it with these flags. The containers keep running.
start_again() {
    "$KONTIKI" local stop "${FOLDER##*/}" >/dev/null
    "$KONTIKI" local start "${FOLDER##*/}" --timeout "$PATIENCE" "$@" >/dev/null
}

# ask URL: prints the body and the header of the middleware, as a client outside the cluster gets them at the address ENTRANCE.
ask() { fetch --connect-to "::$ENTRANCE:" -w '%header{x-through}' "$@"; }

# answers: the Ingresses show the addresses of Traefik, and all routes and the other load balancer answer at each address.
answers() {
    local address name
    for name in old shop; do shows "$OF_TRAEFIK" addresses ingress $name; done
    for ENTRANCE in $OF_TRAEFIK; do
        shows 'web' ask old.example
        shows 'web?traefik' ask shop.example
        shows 'web?traefik' ask --cacert crt https://shop.example
        shows 'api?traefik' ask route.example/v1/api/
    done
    for address in $OF_DIRECT; do shows 'api' fetch "$address:8080"; done
    shows "$OF_TRAEFIK" addresses -n traefik service/traefik
    shows "$OF_DIRECT" addresses service/direct
}

# follows_changes NAME: Traefik serves a new Ingress, so its watches work.
follows_changes() {
    kubectl create ingress "$1" --rule "$1.example/*=api:80" >/dev/null
    shows "$OF_TRAEFIK" addresses ingress "$1"
    shows 'api' ask "$1.example"
}

# holders ADDRESS: the hosts on which the built-in load balancer has put an address. MetalLB answers ARP without that.
holders() { for host in "${HOSTS[@]}"; do on "$host" ip -br address show dev eth0 to "$1" | sed "s/.*/$host/"; done; }

step 'the class of k3s goes with the ingress proxy, because Helm would refuse to take it over'
"$KONTIKI" config set k3s-classes=true --kubeconfig "$KUBECONFIG" >/dev/null
shows 'kontiki traefik' field ingressclasses '.items[*].metadata.name'
start_again --disable ingress
shows '' field ingressclasses '.items[*].metadata.name'
"$KONTIKI" config set k3s-classes=false --kubeconfig "$KUBECONFIG" >/dev/null
start_again --disable

step 'the built-in parts serve two Ingresses and a Service'
shows '*default*' kubectl get serviceaccounts
site web server-0
site api agent-0
kubectl create ingress old --rule 'old.example/*=web:80' >/dev/null
kubectl create ingress ours --class kontiki --rule 'ours.example/*=web:80' >/dev/null
kubectl expose pod api --name direct --type LoadBalancer --port 8080 --target-port 80 >/dev/null
OF_TRAEFIK='172.30.0.101 172.30.0.1' OF_DIRECT='172.30.0.101 172.30.0.1' ENTRANCE=172.30.0.101
shows 'web' ask old.example
shows "$OF_DIRECT" addresses service/direct

step 'Traefik is installed too early, and its Service says who has the ports'
install_traefik
kubectl -n traefik rollout status deployment/traefik --timeout "${PATIENCE}s" >/dev/null
shows '*the Service kontiki-ingress/ingress has port 80*--disable ingress*' kubectl -n traefik describe service traefik
shows '*NoLongerServed*the IngressClass traefik belongs to another controller*' kubectl events --for ingress/old
shows 'web' ask ours.example

step 'Traefik replaces the ingress proxy'
start_again --disable ingress
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out crt -subj /CN=shop.example \
    -addext subjectAltName=DNS:shop.example 2>/dev/null
kubectl create secret tls shop --cert crt --key key >/dev/null
apply traefik.io/v1alpha1 Middleware mark 'spec: {headers: {customResponseHeaders: {X-Through: traefik}}}'
apply traefik.io/v1alpha1 Middleware strip 'spec: {stripPrefix: {prefixes: [/v1]}}'
# shellcheck disable=SC2016
apply traefik.io/v1alpha1 IngressRoute route 'spec: {entryPoints: [web], routes: [{kind: Rule, match: "Host(`route.example`)",
    middlewares: [{name: strip}, {name: mark}], services: [{name: api, port: 80}]}]}'
kubectl create ingress shop --rule 'shop.example/*=web:80,tls=shop' \
    --annotation traefik.ingress.kubernetes.io/router.middlewares=default-mark@kubernetescrd >/dev/null
shows 'traefik' field ingress/shop .spec.ingressClassName
answers
shows 'traefik' field ingressclasses '.items[*].metadata.name'
shows '*ingress default/ours is no longer served*' admin status
change ingress/ours '{ingressClassName: traefik}'
shows 'web' ask ours.example
namespaces=(traefik)

if [ -n "${PROJECTS:-}" ]; then
    step 'MetalLB replaces the load balancer, and a Service keeps the address that it names'
    OF_TRAEFIK=172.30.0.210 OF_DIRECT=172.30.0.215
    change service/direct "{loadBalancerIP: $OF_DIRECT}"
    kubectl -n kube-system create configmap load-balancer --from-literal "addresses=$POOL" >/dev/null
    shows 'api' fetch $OF_DIRECT:8080
    shows '+([a-z])-0' holders $OF_DIRECT
    start_again --disable ingress --disable servicelb
    shows '' balancers '.status.loadBalancer.ingress}{.status.conditions'
    shows '' holders $OF_DIRECT
    remove -n kube-system configmap load-balancer
    install_metallb $POOL
    namespaces+=(metallb-system)
    answers
    shows '+([a-z])-0 +([a-z])-0' kubectl -n metallb-system get servicel2statuses -o 'jsonpath={.items[*].status.node}'
    shows '' holders $OF_TRAEFIK
    shows '*(7)*' fetch 172.30.0.101
    shows 'web' kubectl exec api -- timeout 3 wget -qO- --header 'Host: shop.example' $OF_TRAEFIK
    kubectl -n traefik patch service traefik -p 'spec: {externalTrafficPolicy: Local}' >/dev/null
    shows '*X_FORWARDED_FOR=172.30.0.254*' ask shop.example/cgi-bin/env
fi

step 'Kontiki restarts on all hosts'
containers() { kubectl get pods -A -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'; }
before=$(containers)
"$KONTIKI" local stop "${FOLDER##*/}" >/dev/null
shows 'web?traefik' ask shop.example
"$KONTIKI" local start "${FOLDER##*/}" --timeout "$PATIENCE" >/dev/null
answers
follows_changes after-kontiki
shows "$before" containers

step 'the pods of the add-ons are replaced'
for namespace in "${namespaces[@]}"; do remove pods --all -n "$namespace"; done
for namespace in "${namespaces[@]}"; do eventually kubectl wait pods --all -n "$namespace" --for condition=Ready; done
answers
follows_changes after-pods

step 'the hosts restart with their containers'
before=$(containers)
for host in "${HOSTS[@]}"; do cluster kill --containers "$host"; done
shows 'curl: *' ask shop.example
"$KONTIKI" local start "${FOLDER##*/}" --timeout "$PATIENCE" >/dev/null
for container in $before; do shows "containerd:!(*${container#*:}*)" containers; done
eventually kubectl wait pods --all -A --for condition=Ready
answers
follows_changes after-hosts

if [ -n "${PROJECTS:-}" ]; then
    step 'the built-in parts run beside both add-ons'
    start_again --disable
    kubectl create ingress built-in --class kontiki --rule 'built-in.example/*=api:80' >/dev/null
    shows '172.30.0.211' addresses ingress built-in
    shows 'api' fetch --connect-to ::172.30.0.211: built-in.example
    apply v1 Service ours 'spec: {type: LoadBalancer, loadBalancerClass: kontiki.local/load-balancer, selector: {run: web},
        ports: [{port: 8081, targetPort: 80}]}'
    shows 'web' fetch 172.30.0.101:8081
    # MetalLB has no address for this Service, and removes those of the built-in load balancer.
    apply v1 Service 'contested, annotations: {metallb.io/address-pool: missing}' \
        'spec: {type: LoadBalancer, ports: [{port: 8082}]}'
    shows '*AddressRemoved*--disable servicelb*' kubectl events --for service/contested
    answers
fi
shows 'Cluster*healthy*' admin status
