#!/bin/bash
# Linkerd, as `linkerd install` creates it, on a server and an agent. It injects its proxy, and pods on the two nodes know each
# other's identity from mutual TLS. A policy admits one identity, and an HTTPRoute changes requests. All that and `linkerd check`
# hold after a restart of Kontiki, for old pods and new ones.
#
# The folder PROJECTS has, in linkerd/, the standard CRDs of the Gateway API in gateway-api/, the command linkerd, and the programs
# of the images: controller, linkerd-policy-controller, linkerd2-proxy, linkerd2-proxy-identity, linkerd2-proxy-init and
# linkerd-await. iptables is that of this machine.

has iptables-nft && has setcap || exit 0
FILES=$PROJECTS/linkerd
DOMAIN=default.serviceaccount.identity.linkerd.cluster.local

linkerd() { HOME=$FOLDER "$FILES/linkerd" "$@"; }

# load_linkerd_images MANIFESTS
load_linkerd_images() {
    local iptables=/usr/sbin/xtables-nft-multi name
    install -D -t controller "$FILES"/{controller,linkerd-policy-controller}
    with_libraries controller controller/linkerd-policy-controller
    load_image "$(image_in "$1" controller)" controller --entrypoint /controller

    install -D -t proxy/usr/lib/linkerd "$FILES"/linkerd2-proxy{,-identity,-init} "$FILES/linkerd-await"
    cp -L --parents -t proxy $iptables /etc/protocols /usr/lib/*/xtables/lib{xt_{standard,tcp,comment,multiport,owner},*_REDIRECT}.so
    for name in iptables-nft{,-save}; do ln -s xtables-nft-multi "proxy/usr/sbin/$name"; done
    with_libraries proxy $iptables proxy/usr/lib/linkerd/*
    # As in the published image, because the init container does not run as root.
    for name in $iptables /usr/lib/linkerd/linkerd2-proxy-init; do setcap cap_net_raw,cap_net_admin+eip "proxy$name"; done
    load_image "$(image_in "$1" proxy)" proxy --user 65534 --entrypoint /usr/lib/linkerd/linkerd2-proxy-identity
}

# checks FLAG…: `linkerd check` passes without a warning. Without an expected version, it would ask the internet for the latest.
checks() {
    local check=(linkerd check --expected-version "$(linkerd version --client --short)" --wait "${PATIENCE}s")
    "${check[@]}" "$@" >check.log 2>&1 && ! grep '‼' check.log >/dev/null || { cat check.log; exit 1; }
}

# client NAME ACCOUNT [ANNOTATIONS]: creates a pod on the server.
client() {
    apply v1 Pod "$1, annotations: {${3:-}}" "spec: {nodeName: server-0, serviceAccountName: $2, containers: [{name: main, $WAITS}]}"
}

ready() { kubectl wait --for condition=Ready --timeout "${PATIENCE}s" pod "$@" >/dev/null; }

# ask POD: prints what the web server on the agent knows of a request from this pod.
ask() { kubectl exec "$1" -c main -- wget -qO- web/cgi-bin/env; }

# route VALUE: has the proxies of clients add a header to the requests for the web server.
route() {
    apply gateway.networking.k8s.io/v1 HTTPRoute web "spec: {parentRefs: [{group: '', kind: Service, name: web, port: 80}],
        rules: [{filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: route, value: $1}]}}]}]}"
    shows "*HTTP_ROUTE=$1*" ask buyer
    shows 'linkerd.io/policy-controller True' field httproute.gateway.networking.k8s.io/web \
        '.status.parents[*].controllerName} {.status.parents[*].conditions[?(@.type=="Accepted")].status'
}

# is_mutual: each of the two proxies has verified the certificate of the other.
is_mutual() {
    shows "*HTTP_L5D_CLIENT_ID=buyer.$DOMAIN*" ask buyer
    linkerd diagnostics proxy-metrics pod/buyer >metrics
    grep "^response_total{direction=\"outbound\".*tls=\"true\",server_id=\"default.$DOMAIN\"" metrics >/dev/null
}

refuses_others() { for name in stranger unmeshed; do shows '*403 Forbidden*' ask $name; done; }

step 'Linkerd is installed'
kubectl apply --server-side -f "$FILES/gateway-api" >/dev/null
checks --pre
linkerd install --crds | kubectl apply -f - >/dev/null
linkerd install --values "$HERE/addons/linkerd.yaml" >manifests.yaml
load_linkerd_images manifests.yaml
kubectl apply -f manifests.yaml >/dev/null
kubectl -n linkerd rollout status deployment --timeout "${PATIENCE}s" >/dev/null
checks

step 'the pods of an annotated namespace get the proxy'
kubectl annotate namespace default linkerd.io/inject=enabled >/dev/null
kubectl create serviceaccount buyer >/dev/null
site web agent-0
client buyer buyer
client stranger default
client unmeshed buyer 'linkerd.io/inject: disabled'
for name in web buyer stranger; do PATIENCE=0 shows 'linkerd-init linkerd-proxy' field pod/$name '.spec.initContainers[*].name'; done
PATIENCE=0 shows '' field pod/unmeshed '.spec.initContainers'
ready --all

step 'pods on two nodes use mutual TLS, and a pod without the proxy has no identity'
is_mutual
shows '*REQUEST_METHOD=GET*' ask unmeshed
PATIENCE=0 shows '!(*L5D_CLIENT_ID*)' ask unmeshed
checks --proxy

step 'a query over TCP passes the proxy, which needs an endpoint of the cluster DNS'
# busybox has no such client. The query has its length, a header and the name, and the answer ends with the address.
shows "* $(field service/kubernetes .spec.clusterIP | tr . ' ')" kubectl exec buyer -c main -- sh -c '
    query="\0\66\1\1\1\0\0\1\0\0\0\0\0\0\12kubernetes\7default\3svc\7cluster\5local\0\0\1\0\1"
    { printf "$query"; sleep 3; } | nc kube-dns.kube-system 53 | od -An -v -tu1 | xargs'

step 'a policy admits one identity, and a route changes its requests'
apply policy.linkerd.io/v1beta3 Server web 'spec: {podSelector: {matchLabels: {run: web}}, port: 80, proxyProtocol: HTTP/1}'
apply policy.linkerd.io/v1alpha1 AuthorizationPolicy web 'spec: {targetRef: {group: policy.linkerd.io, kind: Server, name: web},
    requiredAuthenticationRefs: [{kind: ServiceAccount, name: buyer}]}'
refuses_others
route first

step 'Kontiki restarts on all hosts'
containers() { kubectl get pods -A -o 'jsonpath={.items[*].status..containerID}' | xargs -n 1 | sort; }
before=$(containers)
for host in server-0 agent-0; do crash $host; done
is_mutual
refuses_others
route second
PATIENCE=0 shows "$before" containers

step 'a new web server gets its certificate and the policy, and old clients find it'
remove pod,service web
site web agent-0
ready web
is_mutual
refuses_others

step 'a new Job has its identity from the first request on, and ends with its proxy'
apply batch/v1 Job order "spec: {backoffLimit: 0, template: {spec: {nodeName: server-0, serviceAccountName: buyer,
    restartPolicy: Never, containers: [{name: main, image: 'busybox:1.36', command: [wget, -qO-, web/cgi-bin/env]}]}}}"
shows '1' field job/order .status.succeeded
PATIENCE=0 shows "*HTTP_L5D_CLIENT_ID=buyer.$DOMAIN*" kubectl logs job/order -c main
checks
checks --proxy
shows 'Cluster*healthy*' admin status
