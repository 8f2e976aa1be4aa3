#!/bin/bash
# Starts the components of a cell. API, CONTROLLERS, SCHEDULER, AGENT and PROXY are built-in, separate or upstream. The functions
# run in an empty folder, which gets the keys, kubeconfigs and logs. Each component has the identity that kubeadm gives it.
SERVER=https://10.0.0.11:6443 PODS=10.244.0.0/16
# A node of its own has another address than the server, which approves no certificate of a node for its own address.
NODE=$ADDRESS
[ "$AGENT" = built-in ] || NODE=10.0.0.12
# The tests share the disk of the machine, which may be nearly full.
NO_EVICTION=$REPOSITORY/tests/scripts/kubelet.yaml
# Further flags of kube-apiserver.
API_FLAGS=()
# The resources that controllers and nodes keep writing.
CHANGING='events|leases|endpoints|endpointslices|nodes'

# start NAME COMMAND…: runs a command in the background, with NAME.log and NAME.pid. It must not keep the pipes of worker.sh open.
start() {
    "${@:2}" >>"$1.log" 2>&1 3>&- 4>&- &
    echo $! >"$1.pid"
}

# stop NAME…: ends programs regularly.
stop() {
    for name; do
        kill "$(cat "$name.pid")"
        wait "$(cat "$name.pid")" || true
        rm "$name.pid"
    done
}

. tests/scripts/wait.sh
# A component that has exited will not make a condition true.
while_waiting() { cat ./*.pid | xargs kill -0; }

# objects FILE: every object that can be listed, apart from those that a control plane keeps writing.
objects() {
    local changing="$CHANGING|componentstatuses|apiservices|flowschemas|prioritylevelconfigurations"
    [ -s kinds ] || kubectl api-resources --verbs list -o name | grep -Ev "^($changing)(\.|$)" | paste -sd, >kinds
    kubectl get "$(cat kinds)" -A -o json --show-managed-fields >"$1"
}

same() { python3 -B "$REPOSITORY/tests/upstream/swap/same.py" "$@"; }

# processes: the containers of the namespace default on this machine, with their processes and states.
processes() {
    ctr -n k8s.io tasks list | grep -F "$(ctr -n k8s.io containers list -q 'labels."io.kubernetes.pod.namespace"==default')" |
        tr -s ' ' | sort
}

# key NAME: an RSA key in the format that kubeadm writes.
key() { openssl genrsa -traditional -out "$1.key" 2048 2>/dev/null; }

# issue NAME SUBJECT [DNS_NAME]: a certificate for clients and for servers on this host.
issue() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.crt" -subj "$2" \
        -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth,serverAuth \
        -addext "subjectAltName=IP:$ADDRESS,IP:$NODE,IP:10.96.0.1,DNS:${3:-$HOSTNAME}" 2>/dev/null
}

# kubeconfig NAME CREDENTIALS: writes NAME.conf.
kubeconfig() {
    echo "{apiVersion: v1, kind: Config, current-context: a, contexts: [{name: a, context: {cluster: a, user: a}}],
        clusters: [{name: a, cluster: {server: '$SERVER', certificate-authority: ca.crt}}], users: [{name: a, user: {$2}}]}" >"$1.conf"
}

# user NAME SUBJECT: writes NAME.conf with a client certificate.
user() { issue "$@" && kubeconfig "$1" "client-certificate: $1.crt, client-key: $1.key"; }

start_runtime() {
    mkdir -p pause/bin
    cp /bin/busybox pause/bin/sleep
    # The kubelet cannot pull the image of its sandboxes here. Kontiki's agent brings one.
    python3 -B "$REPOSITORY/examples/images/mkimage.py" pause.tar localhost/pause:1 pause --entrypoint /bin/sleep --cmd 9999 >/dev/null
    [ "$AGENT" != upstream ] || sed -i '/^restrict_oom/a sandbox_image = "localhost/pause:1"' /etc/containerd/config.toml
    sh "$REPOSITORY/examples/images/build" . >/dev/null
    start containerd containerd
    for image in busybox pause; do shows '*sha256:*' ctr -n k8s.io images import $image.tar; done
}

start_upstream_api() {
    start etcd "$UPSTREAM/etcd" --data-dir /var/lib/etcd
    start_kube_apiserver --etcd-servers http://127.0.0.1:2379
}

stop_upstream_api() {
    # An API server waits a minute for its watches when it is asked to end.
    kill -9 "$(cat kube-apiserver.pid)"
    wait "$(cat kube-apiserver.pid)" 2>/dev/null || rm kube-apiserver.pid
    stop etcd
}

start_kube_apiserver() {
    start kube-apiserver "$UPSTREAM/kube-apiserver" "$@" --advertise-address "$ADDRESS" \
        --tls-cert-file api.crt --tls-private-key-file api.key --client-ca-file ca.crt --service-cluster-ip-range 10.96.0.0/16 \
        --kubelet-client-certificate api.crt --kubelet-client-key api.key --kubelet-preferred-address-types InternalIP \
        --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction --service-account-issuer "$SERVER" \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key "${API_FLAGS[@]}"
}

start_api() {
    if [ "$API" = upstream ]; then
        key ca
        key accounts
        openssl req -x509 -key ca.key -subj /CN=kubernetes -out ca.crt
        issue api /O=system:masters/CN=kube-apiserver
        start_upstream_api
    else
        local flags=(--kubelet-config "$NO_EVICTION") keys=/var/lib/kontiki/server/pki
        [ "$AGENT" = built-in ] || flags+=(--no-agent)
        [ "$CONTROLLERS" = built-in ] || flags+=(--disable controllers)
        [ "$SCHEDULER" = built-in ] || flags+=(--disable scheduler)
        [ "$PROXY" = built-in ] || flags+=(--disable proxy)
        start kontiki-server "$KONTIKI" server "${flags[@]}"
        shows '*export KUBECONFIG*' cat kontiki-server.log
        cp $keys/ca.crt $keys/ca.key .
        shows '' cp $keys/service-account.key accounts.key
    fi
    user admin /O=system:masters/CN=admin
    export KUBECONFIG=$PWD/admin.conf
    shows ok kubectl get --raw /readyz
}

# start_controllers NAME: both programs take the same flags.
start_controllers() {
    user controllers /CN=system:kube-controller-manager
    local flags=(--kubeconfig controllers.conf --cluster-cidr "$PODS" --use-service-account-credentials --root-ca-file ca.crt
        --cluster-signing-cert-file ca.crt --cluster-signing-key-file ca.key --service-account-private-key-file accounts.key)
    case $CONTROLLERS in
        separate) start "kontiki-$1" "$KONTIKI" controllers "${flags[@]}" ;;
        upstream) start kube-controller-manager "$UPSTREAM/kube-controller-manager" "${flags[@]}" --allocate-node-cidrs --secure-port 0 ;;
    esac
}

start_scheduler() {
    user scheduler /CN=system:kube-scheduler
    case $SCHEDULER in
        separate) start kontiki-scheduler "$KONTIKI" scheduler --kubeconfig scheduler.conf ;;
        upstream) start kube-scheduler "$UPSTREAM/kube-scheduler" --kubeconfig scheduler.conf --secure-port 0 ;;
    esac
}

start_agent() {
    [ "$AGENT" != built-in ] || return 0
    user node /O=system:nodes/CN=system:node:"$HOSTNAME"
    if [ "$AGENT" = upstream ]; then
        start_kubelet
    else
        local flags=(--kubelet-config "$NO_EVICTION")
        # Kontiki's API server verifies the certificates of nodes; upstream's does not by default.
        [ "$API" = upstream ] || flags+=(--tls-cert-file node.crt --tls-private-key-file node.key)
        start kontiki-agent "$KONTIKI" agent --kubeconfig node.conf --node-ip "$NODE" "${flags[@]}"
    fi
    write_network
}

# What a network plugin would do.
write_network() {
    shows '10.*' kubectl get node "$HOSTNAME" -o 'jsonpath={.spec.podCIDR}'
    mkdir -p /etc/cni/net.d
    echo '{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
        "ipam": {"type": "host-local", "subnet": "'"$(kubectl get node "$HOSTNAME" -o 'jsonpath={.spec.podCIDR}')"'"}}' >/etc/cni/net.d/10-pods.conf
}

# The kubelet wants settings of the kernel that would apply to the whole machine. It gets files with these values instead.
imitate_kernel_settings() {
    local setting
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${setting#*=}" >"${setting##*/}"
        mount --bind "${setting##*/}" "/proc/sys/${setting%=*}"
    done
}

start_kubelet() {
    local flags=(--kubeconfig node.conf) asks=false
    imitate_kernel_settings
    if [ "$API" = built-in ]; then
        # It joins with the token for worker nodes, and asks for both of its certificates.
        kubeconfig bootstrap "token: '$(grep -oE '[a-z0-9]{6}\.[a-z0-9]{16}$' /var/lib/kontiki/server/agent-token)'"
        flags=(--bootstrap-kubeconfig bootstrap.conf --kubeconfig "$PWD/kubelet.conf") asks=true
    fi
    echo "# YAML, which is not JSON.
        {apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, serverTLSBootstrap: $asks,
        authentication: {x509: {clientCAFile: '$PWD/ca.crt'}}, clusterDNS: [10.96.0.10], clusterDomain: cluster.local,
        protectKernelDefaults: true, failCgroupV1: false, failSwapOn: false, oomScoreAdj: 0, maxOpenFiles: $(ulimit -Hn),
        localStorageCapacityIsolation: false, evictionHard: {memory.available: 1Mi}, imageGCHighThresholdPercent: 100}" >kubelet.yaml
    start kubelet "$UPSTREAM/kubelet" --config kubelet.yaml --node-ip "$NODE" "${flags[@]}"
}

start_proxy() {
    user proxy /CN=system:kube-proxy
    case $PROXY in
        separate) start kontiki-proxy "$KONTIKI" proxy --kubeconfig proxy.conf --cluster-cidr "$PODS" --node-ip "$NODE" --dns ;;
        upstream) start kube-proxy "$UPSTREAM/kube-proxy" --kubeconfig proxy.conf --cluster-cidr "$PODS" --proxy-mode nftables \
            --conntrack-max-per-core 0 --oom-score-adj 0 ;;
    esac
}
