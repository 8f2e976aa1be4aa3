#!/bin/sh
# The situations that pages assume, and the checks that they do not show. Each step of a page can call these functions, which run
# on its machine with `set -e`.

until_exists() { until test -e "$1"; do sleep 0.1; done; }

link_helm() { ln -sf "$KONTIKI_CACHE/clients/helm-4" /usr/local/bin/helm; }

# send_to HOSTS FILE…: copies files into the home directories of other machines.
send_to() {
    hosts=$1
    shift
    for host in $hosts; do scp "$@" "$host:"; done
}

# start_dev [FLAG…]
start_dev() {
    kontiki dev "$@" --data-dir "$HOME/data" --kubeconfig "$HOME/config" >"$HOME/dev.log" 2>&1 &
    until grep -q ready "$HOME/dev.log"; do sleep 0.1; done
    export KUBECONFIG="$HOME/config"
}

# start_service [FLAG…]: runs a server without a node, from the example of a unit.
start_service() {
    cp "$KONTIKI" /usr/local/bin/
    sed "s|kontiki server|& --no-agent${1:+ $*}|" examples/service/kontiki.service >/etc/systemd/system/kontiki.service
    systemctl start kontiki
    until_exists /etc/kontiki/kubeconfig
}

start_service_with_a_configmap() {
    start_service
    export KUBECONFIG=/etc/kontiki/kubeconfig
    kubectl create configmap important --from-literal=answer=42
}

start_first_of_three() {
    start_service
    cp /var/lib/kontiki/server/join-token token
    send_to 'second third' token
    KUBECONFIG=/etc/kontiki/kubeconfig kubectl create secret generic important --from-literal=answer=42
}

join_first() { start_service --join https://10.0.0.11:6443 --token-file "$HOME/token"; }

start_service_with_a_node() {
    systemctl start containerd
    until_exists /run/containerd/containerd.sock
    cp examples/service/kontiki.service /etc/systemd/system/
    ln -sf "$KONTIKI" /usr/local/bin/kontiki
    link_helm
    systemctl start kontiki
    until ctr -n k8s.io images import "$KONTIKI_CACHE/images/busybox.tar"; do sleep 1; done
    until_exists /etc/kontiki/kubeconfig
    export KUBECONFIG=/etc/kontiki/kubeconfig
}

use_containerd_of_the_host() {
    mkdir -p /etc/kontiki/config.d
    echo 'runtime-endpoint: /run/containerd/containerd.sock' >/etc/kontiki/config.d/runtime.yaml
    systemctl start containerd
    until ctr -n k8s.io images import "$KONTIKI_CACHE/images/busybox.tar"; do sleep 0.1; done
}

check_that_a_failed_installation_shows_its_log() {
    code=0
    kontiki install server --data-dir /dev/null/no 2>refused || code=$?
    [ $code = 1 ]
    grep -A3 'the server does not answer' refused
    grep /dev/null/no refused
    rm refused /etc/kontiki/config.yaml
    kontiki install server 2>&1 | grep 'a pod resolved a name and reached a Service'
}

check_that_an_installation_fails_without_dns() {
    [ -n "${KONTIKI_DOCS_FULL:-}" ] || return 0
    nft 'add table inet broken; add chain inet broken input { type filter hook input priority -10; }'
    nft 'add rule inet broken input udp dport 10053 drop'
    code=0
    kontiki install server 2>refused || code=$?
    grep 'the step .dns. failed' refused
    [ $code = 3 ]
    rm refused
    nft delete table inet broken
}

check_that_the_node_has_its_rules() {
    ctr --address /run/kontiki-containerd/containerd.sock --namespace k8s.io images list --quiet | grep kontiki.invalid/probe
    ip route show proto 107 | grep 10.244.0.0/24
    nft list table ip kontiki
    nft list table ip kontiki-masquerade
}

# check_that_files_and_rules_are_gone [FILE…]
check_that_files_and_rules_are_gone() {
    for file in /etc/kontiki /var/lib/kontiki /var/lib/kubelet /usr/local/bin/kontiki /etc/systemd/system/kontiki.service \
        /etc/cni/net.d/10-kontiki.conflist "$@"; do
        ! ls -d "$file" || exit 1
    done
    tables=$(nft list tables)
    ! echo "$tables" | grep kontiki || exit 1
}

check_that_the_node_is_gone() {
    check_that_files_and_rules_are_gone
    routes=$(ip route show proto 107)
    echo "$routes"
    test -z "$routes"
}

check_that_the_server_is_gone() {
    check_that_files_and_rules_are_gone /var/log/pods /var/log/containers
    devices=$(ip -brief link)
    ! echo "$devices" | grep -e cni0 -e kontiki || exit 1
}

# A mount point cannot be removed, which must not end the command before the binary and the settings are gone.
check_that_a_disk_for_volumes_is_emptied() {
    disk=/var/lib/kontiki/volumes
    mkdir -p $disk && mount -t tmpfs disk $disk && touch $disk/data
    kontiki uninstall --yes
    test -z "$(ls -A $disk)"
    umount $disk && rmdir $disk /var/lib/kontiki
    check_that_files_and_rules_are_gone
}

send_credentials_of_the_bucket() {
    printf '%s\n' AWS_ACCESS_KEY_ID=kontiki AWS_SECRET_ACCESS_KEY=not-a-secret AWS_REGION=test AWS_ENDPOINT=http://10.0.0.12:8333 \
        AWS_ALLOW_HTTP=true >s3.env
    send_to 'store second third new' s3.env
    mv s3.env "$HOME"
}

use_the_bucket() {
    set -a
    # shellcheck source=/dev/null
    . "$HOME/s3.env"
}

start_the_bucket() {
    use_the_bucket
    mkdir "$HOME/weed"
    weed server -dir "$HOME/weed" -ip 10.0.0.12 -s3 -master.volumeSizeLimitMB 64 -volume.max 40 >"$HOME/weed.log" 2>&1 &
    for path in backups backups/ready; do
        until curl -fs -m 5 --aws-sigv4 aws:amz:test:s3 --user kontiki:not-a-secret -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
            -X PUT "$AWS_ENDPOINT/$path"; do sleep 0.5; done
    done
}

install_first_with_the_bucket() {
    use_the_bucket
    link_helm
    kontiki install server
    export KUBECONFIG=/etc/kontiki/kubeconfig
    send_to 'second third' /var/lib/kontiki/server/join-token
}

wait_for_a_backup_of_confirmed_writes() {
    until [ -s confirmed ]; do sleep 1; done
    since=$(date -u +%FT%T.9)
    until kubectl get pv -o 'jsonpath={..annotations.kontiki\.local/backup}' |
        python3 -c "import json, sys; sys.exit(json.load(sys.stdin)['last']['time'] < '$since')" 2>/dev/null; do sleep 2; done
}

# run_busybox NAME OVERRIDES
run_busybox() { kubectl run "$1" --image busybox:1.36 --override-type strategic --overrides "$2" -- sleep 9999; }

start_a_cluster_with_troubles() {
    kontiki local create --offline --image "$KONTIKI_CACHE/images/busybox.tar"
    KUBECONFIG=$(kontiki local kubeconfig)
    export KUBECONFIG
    run_busybox client '{}'
    run_busybox large '{"spec": {"containers": [{"name": "large", "resources": {"requests": {"cpu": "999"}}}]}}'
    run_busybox reader '{"spec": {"containers": [{"name": "reader", "volumeMounts": [{"name": "files", "mountPath": "/files"}]}],
        "volumes": [{"name": "files", "configMap": {"name": "files"}}]}}'
    kubectl create service clusterip web --tcp 80
    kubectl wait --for=condition=Ready pod/client --timeout=120s
    until kubectl events --for pod/reader | grep FailedMount >/dev/null; do sleep 0.2; done
}

install_first_with_a_mirror() {
    mkdir -p /etc/kontiki
    echo 'mirrors: {registry.example: {endpoint: ["http://10.0.0.13:5000"]}}' >/etc/kontiki/registries.yaml
    kontiki install server
    export KUBECONFIG=/etc/kontiki/kubeconfig
    send_to 'second third new' /var/lib/kontiki/server/agent-token /etc/kontiki/registries.yaml
}

push_news_to_the_registry() {
    echo 'from the registry' >index.html
    sed 's|busybox /bin/|busybox /usr/bin/|' Dockerfile >News
    docker build --quiet --file News --tag localhost:5000/news:1 .
    docker push localhost:5000/news:1
}
