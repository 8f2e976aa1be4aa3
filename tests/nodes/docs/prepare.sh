#!/bin/sh
# The steps that pages do not show: what their readers have (given_), what happens to them (world_), and assertions (check_).
# hidden.rs has the rules. The functions run on the machine of their step with `set -e`.

until_exists() { until test -e "$1"; do sleep 0.1; done; }

# The reader's cluster is not seconds old: the objects that controllers create at the start precede all of the reader's.
until_cluster_has_settled() {
    for namespace in default kube-node-lease kube-public kube-system; do
        until kubectl get -n $namespace serviceaccount/default configmap/kube-root-ca.crt >/dev/null 2>&1; do sleep 0.1; done
    done
}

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
    until_cluster_has_settled
}

given_a_host() { :; }

given_a_cluster() { start_dev; }

given_a_cluster_with_the_default_issuer() { start_dev --service-account-issuer https://kubernetes.default.svc.cluster.local; }

given_an_installed_server() {
    link_helm
    kontiki install server
    export KUBECONFIG=/etc/kontiki/kubeconfig
}

given_an_installed_server_with_a_secret() {
    given_an_installed_server
    kubectl create secret generic database --from-literal password=first
}

given_a_server_without_a_node() {
    cp "$KONTIKI" /usr/local/bin/
    sed 's|kontiki server|& --no-agent|' examples/service/kontiki.service >/etc/systemd/system/kontiki.service
    systemctl start kontiki
    until_exists /etc/kontiki/kubeconfig
    export KUBECONFIG=/etc/kontiki/kubeconfig
    until_cluster_has_settled
}

given_a_server_with_a_configmap() {
    given_a_server_without_a_node
    kubectl create configmap important --from-literal=answer=42
}

given_a_deleted_configmap() { kubectl delete configmap important; }

given_a_secret() { kubectl --kubeconfig /etc/kontiki/kubeconfig create secret generic important --from-literal=answer=42; }

given_a_first_server() {
    kontiki install server --no-agent --no-check
    send_to second /var/lib/kontiki/server/join-token
}

given_a_second_server() { kontiki install server --no-agent --no-check --join https://10.0.0.11:6443 --token-file ~/join-token; }

given_a_server_with_a_node() {
    systemctl start containerd
    until_exists /run/containerd/containerd.sock
    cp examples/service/kontiki.service /etc/systemd/system/
    ln -sf "$KONTIKI" /usr/local/bin/kontiki
    link_helm
    systemctl start kontiki
    until ctr -n k8s.io images import "$KONTIKI_CACHE/images/busybox.tar"; do sleep 1; done
    until_exists /etc/kontiki/kubeconfig
    export KUBECONFIG=/etc/kontiki/kubeconfig
    until_cluster_has_settled
}

given_a_server_with_a_pod() {
    until kubectl get --raw /readyz; do sleep 0.2; done
    kubectl run pause --image=registry.k8s.io/pause --overrides '{"spec": {"nodeName": "server"}}'
}

# The test has no internet, so the node gets the image that it would pull.
world_a_registry_has_busybox() {
    ctr --address /run/kontiki-containerd/containerd.sock --namespace k8s.io images import "$KONTIKI_CACHE/images/busybox.tar"
}

world_the_encryption_key_is_lost() { rm /var/lib/kontiki/server/encryption.key; }

# The host shuts down first, so that its archive has the last write. The machines share no file system, so the disk with the
# backups passes through the folder of the test.
world_the_disk_of_backups_is_detached() {
    server=$(cat /run/kontiki.pid)
    kill "$server"
    while grep -qs '^State:.[^ZX]' "/proc/$server/status"; do sleep 0.1; done
    cp -a /var/backups/kontiki "$HOME/../../detached"
}

world_the_disk_of_backups_is_attached() {
    mkdir -p /var/backups
    cp -a "$HOME/../../detached" /var/backups/kontiki
}

check_that_log_shippers_find_their_files() {
    kubectl run talker --image busybox:1.36 --restart Never --overrides '{"spec": {"nodeName": "server"}}' -- echo hello
    kubectl wait pod/talker --for 'jsonpath={.status.phase}=Succeeded' --timeout=120s
    grep 'stdout F hello' /var/log/pods/default_talker_*/talker/0.log
    grep 'stdout F hello' /var/log/containers/talker_default_talker-*.log
    kubectl delete pod talker
}

check_that_there_are_no_warnings() {
    warnings=$(kubectl -n shop get events --field-selector type=Warning,reason!=Unhealthy --no-headers --ignore-not-found)
    echo "$warnings"
    test -z "$warnings"
}

check_that_an_installation_without_a_pod_network_says_so() {
    target/release/kontiki install server --cni none 2>log
    grep 'not checked.*the network of pods is not installed yet' log
    rm log
}

given_a_host_that_uses_its_own_containerd() {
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

check_that_the_witness_is_needed() {
    code=0
    kontiki uninstall --yes 2>/run/refused || code=$?
    test $code = 7
    grep 'the servers need this witness' /run/refused
    test -d /var/lib/kontiki/witness
}

# The network namespace of a machine outlasts it, and would go on answering.
world_the_host_loses_its_network() { ip link set eth0 down; }

# A running node would write its mark into the directory beneath the disk, so this precedes the installation.
world_a_disk_for_volumes_is_mounted() {
    mkdir -p /var/lib/kontiki/volumes
    mount -t tmpfs disk /var/lib/kontiki/volumes
}

# A mount point cannot be removed, which must not end the command before the binary and the settings are gone.
check_that_a_disk_for_volumes_is_emptied() {
    disk=/var/lib/kontiki/volumes
    touch $disk/data
    kontiki uninstall --yes
    test -z "$(ls -A $disk)"
    umount $disk && rmdir $disk /var/lib/kontiki
    check_that_files_and_rules_are_gone
}

use_the_bucket() {
    export AWS_ACCESS_KEY_ID=kontiki AWS_SECRET_ACCESS_KEY=not-a-secret AWS_REGION=test AWS_ENDPOINT=http://10.0.0.12:8333 \
        AWS_ALLOW_HTTP=true
}

given_the_credentials_of_the_bucket() { use_the_bucket; }

world_a_bucket_exists() {
    use_the_bucket
    mkdir "$HOME/weed"
    weed server -dir "$HOME/weed" -ip 10.0.0.12 -s3 -master.volumeSizeLimitMB 64 -volume.max 40 >"$HOME/weed.log" 2>&1 &
    for path in backups backups/ready; do
        until curl -fs -m 5 --aws-sigv4 aws:amz:test:s3 --user kontiki:not-a-secret -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
            -X PUT "$AWS_ENDPOINT/$path"; do sleep 0.5; done
    done
}

given_a_first_server_with_the_bucket() {
    use_the_bucket
    given_an_installed_server
    send_to 'second third' /var/lib/kontiki/server/join-token
}

given_another_server_with_the_bucket() {
    use_the_bucket
    kontiki install server --join https://10.0.0.11:6443 --token-file ~/join-token
}

# run_busybox NAME OVERRIDES
run_busybox() { kubectl run "$1" --image busybox:1.36 --override-type strategic --overrides "$2" -- sleep 9999; }

given_a_cluster_with_troubles() {
    kontiki local create --offline --image "$KONTIKI_CACHE/images/busybox.tar"
    KUBECONFIG=$(kontiki local kubeconfig)
    export KUBECONFIG
    run_busybox client '{}'
    run_busybox large '{"spec": {"containers": [{"name": "large", "resources": {"requests": {"cpu": "999"}}}]}}'
    run_busybox reader '{"spec": {"containers": [{"name": "reader", "volumeMounts": [{"name": "files", "mountPath": "/files"}]}],
        "volumes": [{"name": "files", "configMap": {"name": "files"}}]}}'
    kubectl create service clusterip web --tcp 80
    kubectl create job invoices --image busybox:1.36 --dry-run=client -o json -- sh -c 'echo cannot reach the database; exit 7' |
        kubectl patch --local -f - -p '{"spec": {"backoffLimit": 0}}' -o json | kubectl create -f -
    kubectl wait --for=condition=Ready pod/client --timeout=120s
    kubectl wait --for=condition=Failed job/invoices --timeout=120s
    kubectl delete pods -l job-name=invoices
    until kontiki history job/invoices | grep 'the Job failed' >/dev/null; do sleep 0.2; done
    until kubectl events --for pod/large | grep 'Insufficient cpu' >/dev/null; do sleep 0.2; done
    until kubectl events --for pod/reader | grep FailedMount >/dev/null; do sleep 0.2; done
    until kubectl get endpointslices -o name | grep /web- >/dev/null; do sleep 0.2; done
}

# The name of the registry of the examples leads to the one on the laptop.
given_a_host_that_reaches_the_registry() {
    mkdir -p /etc/kontiki
    echo 'mirrors: {registry.example: {endpoint: ["http://10.0.0.13:5000"]}}' >/etc/kontiki/registries.yaml
}

given_a_server_that_reaches_the_registry() {
    given_a_host_that_reaches_the_registry
    given_an_installed_server
    send_to second /var/lib/kontiki/server/agent-token
}

given_a_worker_that_reaches_the_registry() {
    given_a_host_that_reaches_the_registry
    kontiki install agent --join https://10.0.0.11:6443 --token-file ~/agent-token
}

given_a_laptop_with_docker() {
    # shellcheck source=tests/nodes/docs/engines.sh
    . tests/nodes/docs/engines.sh
    start_engines
    mkdir -p ~/shop ~/.kube
    cd ~/shop || exit
}

world_the_registry_gets_an_image() {
    echo 'from the registry' >index.html
    sed 's|busybox /bin/|busybox /usr/bin/|' Dockerfile >News
    docker build --quiet --file News --tag localhost:5000/news:1 .
    docker push localhost:5000/news:1
}

world_the_registry_fails() {
    kill "$(cat /run/docker-registry.pid)"
    while curl -s http://10.0.0.13:5000/v2/; do sleep 0.2; done
}

check_that_each_form_of_an_image_can_be_pushed() {
    # shellcheck source=tests/nodes/docs/engines.sh
    . ~/kontiki/tests/nodes/docs/engines.sh
    push_each_form
}
