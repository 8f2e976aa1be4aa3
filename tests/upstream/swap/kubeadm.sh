#!/bin/bash
# `kubeadm init` founds a cluster, whose kubelet runs the control plane and kube-proxy from images with the programs in UPSTREAM.
# The cluster is migrated as docs/start/coming-from.md and the report of the import say, and then Kontiki replaces its node.
# shellcheck disable=SC1091
. tests/upstream/swap/parts.sh
. tests/server/imports/prelude.sh
mkdir "$HOME/cell" && cd "$HOME/cell"
trap '[ $? = 0 ] || { set +e; timeout 10 kubectl get nodes,pods -A -o wide; tail -n 12 ./k*.log /var/log/pods/*/*/*.log | cut -c 1-300; }' EXIT
PATIENCE=400 VERSION=$("$UPSTREAM/kubeadm" version -o short) ETCD=$("$UPSTREAM/etcd" --version | sed -n 's/^etcd Version: //p')
export ETCDCTL_API=3 ETCDCTL_CACERT=/etc/kubernetes/pki/etcd/ca.crt ETCDCTL_ENDPOINTS=https://127.0.0.1:2379
export ETCDCTL_CERT=/etc/kubernetes/pki/etcd/server.crt ETCDCTL_KEY=/etc/kubernetes/pki/etcd/server.key
export KUBECONFIG=/etc/kubernetes/admin.conf
etcdctl() { "$UPSTREAM/etcdctl" "$@"; }
fetch() { curl -sS -m 3 --noproxy '*' "$1"; }
web() { shows 'hello from kontiki' fetch "$(field service/web .spec.clusterIP)"; }
rolls() { kubectl rollout restart "$@" >/dev/null && kubectl rollout status --timeout 400s "$@" >/dev/null; }

# image NAME TAG PROGRAM…: an image with these programs and their libraries.
image() {
    mkdir -p "root/usr/local/bin" root/tmp
    cp "${@:3}" root/usr/local/bin
    # shellcheck disable=SC2046
    cp --parents -L /etc/ld.so.cache $(ldd /bin/sh "${@:3}" 2>/dev/null | grep -o '[[:space:]]/[^ ]*' | sort -u || true) root
    python3 -B "$REPOSITORY/examples/images/mkimage.py" image.tar "localhost/$1:$2" root --level 0 >/dev/null
    ctr -n k8s.io images import image.tar >/dev/null
    rm -r root image.tar
}

# The pods of kubeadm create directories in these two.
for folder in /usr/lib /usr/libexec; do
    mkdir -p "/run$folder/changes" "/run$folder/work"
    mount -t overlay overlay -o "lowerdir=$folder,upperdir=/run$folder/changes,workdir=/run$folder/work" $folder
done
sysctl -qw net.ipv4.ip_forward=1
ip address replace "$NODE/24" dev eth0
start_runtime
for name in kube-apiserver kube-controller-manager kube-scheduler; do image $name "$VERSION" "$UPSTREAM/$name"; done
image kube-proxy "$VERSION" "$UPSTREAM/kube-proxy" /usr/sbin/nft
image etcd "$ETCD" "$UPSTREAM/etcd"

mkdir -p /etc/kubernetes/own patches
echo '{"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata", "verbs": ["delete"]}]}' >/etc/kubernetes/own/audit.json
echo '{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [{"resources": ["secrets"],
    "providers": [{"secretbox": {"keys": [{"name": "a", "secret": "'"$(head -c 32 /dev/urandom | base64)"'"}]}}]}]}' >/etc/kubernetes/own/encryption.json
# On a busy machine, the probes would restart the components. An etcd before 3.5 also lacks their paths.
for name in etcd kube-apiserver kube-controller-manager kube-scheduler; do
    echo "spec: {containers: [{name: $name, livenessProbe: null, readinessProbe: null, startupProbe: null}]}" >patches/$name.yaml
done
cat >kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $ADDRESS}
nodeRegistration: {taints: [], imagePullPolicy: Never, kubeletExtraArgs: [{name: node-ip, value: $NODE}]}
patches: {directory: patches}
timeouts: {controlPlaneComponentHealthCheck: 10m, kubeletHealthCheck: 10m, kubernetesAPICall: 5m}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $VERSION
imageRepository: localhost
controlPlaneEndpoint: api.example:6443
networking: {podSubnet: 10.200.0.0/16, dnsDomain: corp.example}
etcd: {local: {imageTag: $ETCD}}
apiServer:
  extraArgs:
  - {name: audit-policy-file, value: /etc/kubernetes/own/audit.json}
  - {name: audit-log-path, value: /etc/kubernetes/own/audit.log}
  - {name: encryption-provider-config, value: /etc/kubernetes/own/encryption.json}
  - {name: enable-admission-plugins, value: "NodeRestriction,DenyServiceExternalIPs"}
  extraVolumes: [{name: own, hostPath: /etc/kubernetes/own, mountPath: /etc/kubernetes/own}]
controllerManager: {extraArgs: [{name: leader-elect, value: "false"}]}
scheduler: {extraArgs: [{name: leader-elect, value: "false"}]}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
protectKernelDefaults: true
enableSystemLogHandler: false
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
localStorageCapacityIsolation: false
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
oomScoreAdj: 0
conntrack: {maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
END
echo "$ADDRESS api.example second" >>/etc/hosts

# What the unit of the kubelet does. kubeadm finds no systemctl, and leaves the start to the user.
run_kubelet() {
    until [ -e /var/lib/kubelet/config.yaml ] && [ -e /etc/kubernetes/kubelet.conf ]; do sleep 1; done
    . /var/lib/kubelet/kubeadm-flags.env
    # shellcheck disable=SC2086
    exec "$UPSTREAM/kubelet" --kubeconfig /etc/kubernetes/kubelet.conf --config /var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS
}
imitate_kernel_settings
start kubelet run_kubelet
PATH=$UPSTREAM "$UPSTREAM/kubeadm" init --config kubeadm.yaml --ignore-preflight-errors all >kubeadm.log 2>&1
write_network
kubectl apply -f "$REPOSITORY/examples/web/app.yaml" >/dev/null
kubectl create secret generic login --from-literal password=swordfish >/dev/null
kubectl rollout status --timeout 400s deployment/web >/dev/null
web
shows 4 sh -c 'kubectl -n kube-system get pods -l tier=control-plane -o name | wc -l'
token=$(kubectl create token default) before=$(processes)
SOURCE=(--pki /etc/kubernetes/pki --encryption-config /etc/kubernetes/own/encryption.json)

# An object that was last written by a release before 1.8.
etcdctl put /registry/roles/default/old '{"apiVersion": "rbac.authorization.k8s.io/v1beta1", "kind": "Role",
    "metadata": {"namespace": "default", "name": "old", "uid": "1"}}' >/dev/null
etcdctl snapshot save early.db >/dev/null 2>&1
imports early.db "${SOURCE[@]}" --check --accept-losses
promise OLD_VERSION 'which Kontiki cannot read' loss roles/default/old
promise OLD_VERSION 'Write them again on the source'
follow OLD_VERSION KIND=roles
imports --kubeconfig "$KUBECONFIG" "${SOURCE[@]}" --check
grep -E '^(FLAG|KUBELET_FIELD|flags=)' report >of-api

mkdir stopped
mv /etc/kubernetes/manifests/kube-*.yaml stopped
shows '' sh -c 'ss -Hltn "sport = 6443"; pidof kube-apiserver kube-controller-manager kube-scheduler'
cp /var/lib/etcd/member/snap/db raw.db
imports raw.db "${SOURCE[@]}" --check --accept-losses
promise NO_CHECKSUM 'it is from a data directory of etcd'
promise NO_CHECKSUM 'Prefer the file'
follow NO_CHECKSUM FILE=snapshot.db 2>/dev/null
mv /etc/kubernetes/manifests/etcd.yaml stopped
next snapshot.db "${SOURCE[@]}"
cat printed
lacks NO_CHECKSUM $'\tloss\t' FINALIZER
has cluster-cidr=10.200.0.0/16 service-cidr=10.96.0.0/12 cluster-dns=10.96.0.10 cluster-domain=corp.example
has 'flags=--audit-log-path=/etc/kubernetes/own/audit.log --audit-policy-file=/etc/kubernetes/own/audit.json --tls-san=api.example'
promise FLAG_WITHOUT_COUNTERPART 'does not carry over' DenyServiceExternalIPs
# None of the flags that kubeadm sets by itself is reported, and the API shows the same ones.
[ "$(grep -c ^FLAG report)" = 4 ]
grep -E '^(FLAG|KUBELET_FIELD|flags=)' report | diff of-api -
start kontiki-server "$KONTIKI" "${NEXT[@]}"

# The kubeconfigs, the kubelet, kube-proxy and the tokens continue, and no container restarts.
shows ok kubectl get --raw /readyz
shows old field role/old .metadata.name
shows c3dvcmRmaXNo field secret/login .data.password
shows system:serviceaccount:default:default kubectl --kubeconfig /dev/null --server https://api.example:6443 --token "$token" \
    --certificate-authority /etc/kubernetes/pki/ca.crt auth whoami -o 'jsonpath={..username}'
shows '' kubectl -n kube-system get pods -l tier=control-plane -o name
[ "$(processes)" = "$before" ]
promise KUBE_PROXY 'It keeps running'
rolls deployment/web
web
kubectl delete secret login >/dev/null
shows '*kontiki*' sh -c 'grep -q secrets/login /etc/kubernetes/own/audit.log && kubectl version'
promise CORE_DNS 'It keeps running for the old nodes' deployments/kube-system/coredns
shows 2 field deployment/coredns .status.replicas -n kube-system

# A host that joins with kubeadm finds the cluster with the old token, and gets the certificate of a kubelet.
join=$("$UPSTREAM/kubeadm" token create --print-join-command)
PATH=$UPSTREAM ${join/kubeadm join/kubeadm join phase preflight} --node-name second --ignore-preflight-errors all >kubeadm.log 2>&1
openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout second.key -subj /O=system:nodes/CN=system:node:second -out second.csr 2>/dev/null
echo '{"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "second"}, "spec": {"usages":
    ["digital signature", "client auth"], "signerName": "kubernetes.io/kube-apiserver-client-kubelet", "request": "'"$(base64 -w0 second.csr)"'"}}' |
    kubectl --kubeconfig /dev/null --server https://api.example:6443 --certificate-authority /etc/kubernetes/pki/ca.crt \
        --token "$(grep -oE '[a-z0-9]{6}\.[a-z0-9]{16}' <<<"$join")" create --validate=false -f - >/dev/null
shows '?*' field csr/second .status.certificate

promise UNSIGNED_KUBELETS 'logs and exec fail'
shows '*certificate*' kubectl exec deployment/web -- echo inside
promise UNSIGNED_KUBELETS 'Set serverTLSBootstrap: true'
stop kubelet
echo 'serverTLSBootstrap: true' >>/var/lib/kubelet/config.yaml
start kubelet run_kubelet
serving() { field csr '.items[?(@.spec.signerName=="kubernetes.io/kubelet-serving")].metadata.name'; }
shows 'csr-*' serving
follow UNSIGNED_KUBELETS "NAME=$(serving)"
shows inside kubectl exec deployment/web -- echo inside

# The node is replaced.
kubectl drain node --ignore-daemonsets --timeout 400s >/dev/null
stop kubelet
for task in $(ctr -n k8s.io tasks list -q); do ctr -n k8s.io tasks delete --force "$task" >/dev/null 2>&1 || true; done
kubectl delete node node >/dev/null
promise KUBELET_FIELD 'does not carry over by itself' enableSystemLogHandler
promise KUBELET_FIELD 'a node refuses or logs a field that it cannot apply' protectKernelDefaults
stop kontiki-server
NEW=(server "${NEXT[@]:2}" --node-ip "$NODE" --advertise-address "$ADDRESS" --cni none --kubelet-config kubelet.yaml)
{ cat "$NO_EVICTION" && echo 'enableSystemLogHandler: false'; } >kubelet.yaml
shows '*enableSystemLogHandler: false is not supported*' timeout 100 "$KONTIKI" "${NEW[@]}"
{ cat "$NO_EVICTION" && echo 'protectKernelDefaults: true'; } >kubelet.yaml
nft delete table ip kube-proxy
start kontiki-server "$KONTIKI" "${NEW[@]}" --disable proxy
shows '*WARN*protectKernelDefaults*' cat kontiki-server.log
shows '*kontiki*' field node/node .status.nodeInfo.kubeletVersion
ip link delete cni0
write_network
promise KUBE_PROXY 'also on new nodes: start them with --disable proxy'
web
nft list table ip kube-proxy >/dev/null

promise CORE_DNS 'After the last old node, delete it'
kubectl -n kube-system delete deployment coredns >/dev/null
follow CORE_DNS
shows '' sh -c 'nft list table ip kube-proxy | grep kube-dns'
shows 'hello from kontiki' kubectl exec deployment/web -- timeout 3 wget -qO- web.default.svc.corp.example

promise KUBE_PROXY 'delete it and remove that flag'
kubectl -n kube-system delete daemonset kube-proxy --cascade=foreground --timeout 400s >/dev/null
stop kontiki-server
start kontiki-server "$KONTIKI" "${NEW[@]}"
shows ok kubectl get --raw /readyz
kubectl delete service web-internal >/dev/null
rolls deployment/web
web
promise KUBE_PROXY 'Its outdated rules stay'
shows '*default/web-internal*' nft list table ip kube-proxy
# What a reboot does.
nft delete table ip kube-proxy
web
shows 'hello from kontiki' kubectl exec deployment/web -- timeout 3 wget -qO- web.default.svc.corp.example
