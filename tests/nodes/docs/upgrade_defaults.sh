#!/bin/bash
# Upgrade from 0.5.0: the parts of upgrade.sh in which a cluster of the program in OLD depends on defaults that this version no longer has.
# shellcheck disable=SC2154
tenants=(shop guest)

setting() { kubectl -n kube-system get configmap kontiki-settings -o "jsonpath={.data.$1}"; }
guests_of() { kubectl -n "$1" get ingress web -o 'jsonpath={.metadata.annotations.kontiki\.local/share-hosts-with}'; }
site() { curl -s -m 3 -H 'Host: shared.example' "http://${addresses[worker]}/$1/"; }
both_are_served() { for tenant in "${tenants[@]}"; do shows "$tenant" site "$tenant"; done; }

# Two namespaces serve paths of one host. The settings are those of a cluster that was once upgraded or imported.
share_host() {
    kubectl -n kube-system patch configmap kontiki-settings -p '{"data": null}'
    for tenant in "${tenants[@]}"; do
        kubectl create namespace "$tenant"
        eventually kubectl -n "$tenant" run web --image=busybox:1.36 --port 8080 --expose -- \
            sh -c "mkdir /tmp/$tenant; echo $tenant >/tmp/$tenant/index.html; exec httpd -f -p 8080 -h /tmp"
        kubectl -n "$tenant" create ingress web --rule="shared.example/$tenant*=web:8080"
    done
    both_are_served
}

plan_names_changes() {
    "$shared/new/kontiki" upgrade plan | tee /run/plan
    grep 'sets ecdsa-tokens=false and extend-token-expiration=true' /run/plan
    grep 'while they are down: worker' /run/plan
    grep 'Ingress shop/web: .*share-hosts-with=guest' /run/plan
    grep 'Ingress guest/web: .*share-hosts-with=shop' /run/plan
}

keep_sharing() {
    gives 0 '2 of 2 hosts' apply "$shared/release"
    shows guest guests_of shop
    shows shop guests_of guest
    both_are_served
    shows false setting ecdsa-tokens
    shows true setting extend-token-expiration
}

# The old version accepts what the new one has stored.
share_after_rollback() {
    gives 0 'hosts run their previous program' rollback
    run old first worker
    both_are_served
    $program config set history-age=2d
}

commit_waits_for_nodes() {
    printf '%s\n' 'apiVersion: v1' 'kind: Node' 'metadata: {name: behind}' 'status: {nodeInfo: {kubeletVersion: v1.36.1+kontiki.0.4.0}}' |
        kubectl create -f -
    PATIENCE=0 shows '*do not run * yet: behind*exit code 7' with_exit_code kontiki upgrade commit
    kubectl delete node behind
    kontiki upgrade commit
    both_are_served
    [ "$(setting ecdsa-tokens) $(setting extend-token-expiration)" = 'false true' ]

    # A namespace that had no part of the host gets none.
    kubectl create ingress late --rule='shared.example/shop/index.html=absent:80'
    shows '*belongs to the namespace*' kubectl get events --field-selector involvedObject.name=late
    [ "$(curl -s -m 3 -H 'Host: shared.example' "http://${addresses[worker]}/shop/index.html")" = shop ]
}
