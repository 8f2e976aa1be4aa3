#!/bin/bash
# A datastore of k3s with its usual add-ons is imported, and Kontiki replaces its node. Each step follows the report of the import.
# The add-ons are pods of busybox with the names and the settings of the real ones.
# shellcheck disable=SC1091
. tests/upstream/swap/parts.sh
. tests/server/imports/prelude.sh
mkdir "$HOME/cell" && cd "$HOME/cell"
trap '[ $? = 0 ] || { set +e; timeout 10 kubectl get nodes,pods,services -A -o wide; tail -n 20 ./k*.log | cut -c 1-300; }' EXIT
export KUBECONFIG=/etc/kontiki/kubeconfig PATIENCE=300
fetch() { curl -sS -m 3 --noproxy '*' "$@"; }
runs() { kubectl -n kube-system rollout status --timeout 300s "$1" >/dev/null; }
in_web() { kubectl -n kube-system exec deployment/web -- "$@"; }
ingress() {
    echo "ingress kube-system/$1 networking.k8s.io/v1 Ingress" '{"metadata": {"annotations": {'"${2:-}"'}}, "spec": {"ingressClassName":' \
        '"traefik", "rules": [{"host": "'"$1"'", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": {"service":' \
        '{"name": "web", "port": {"number": 8080}}}}]}}]}}'
}

keys_of_k3s
DATA=/var/lib/rancher/k3s/storage/pvc-1
mkdir -p $DATA && echo kept >$DATA/index.html
claim='"accessModes": ["ReadWriteOnce"], "storageClassName": "local-path"'
sysctl='"securityContext": {"sysctls": [{"name": "net.core.somaxconn", "value": "77"}]}'
datastore '["server", "--flannel-backend", "wireguard-native", "--kubelet-arg", "seccomp-default",
    "--kubelet-arg", "allowed-unsafe-sysctls=net.core.somaxconn"]' <<END
minions node v1 Node {"metadata": {"labels": {"node-role.kubernetes.io/etcd": "true", "svccontroller.k3s.cattle.io/enablelb": "true"}}}
$(for name in coredns traefik local-path-provisioner metrics-server konnectivity-agent metallb-controller; do workload Deployment $name; done)
$(workload DaemonSet svclb-web-0 '"securityContext": {"sysctls": [{"name": "net.ipv4.ip_forward", "value": "1"}]}')
$(workload Deployment web '"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}], '"$sysctl" \
    '"command": ["httpd", "-f", "-h", "/data"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]')
persistentvolumeclaims kube-system/data v1 PersistentVolumeClaim {"spec": {$claim, "volumeName": "pvc-1", "resources": {"requests": {"storage": "1"}}}}
persistentvolumes pvc-1 v1 PersistentVolume {"spec": {$claim, "capacity": {"storage": "1"}, "local": {"path": "$DATA"}, "nodeAffinity": \
{"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node"]}]}]}}}}
$(balancer kube-system/web 7 8080 '' '"selector": {"k8s-app": "web"}')
$(balancer kube-system/traefik 8 80)
$(service kube-system/kube-dns 10 53 '"labels": {"k8s-app": "kube-dns"}' '"selector": {"k8s-app": "coredns"}')
configmaps kube-system/coredns v1 ConfigMap {"data": {"Corefile": ".:53 {\n hosts {\n 192.0.2.9 own.cluster.local\n }\n}"}}
ingressclasses traefik networking.k8s.io/v1 IngressClass {"spec": {"controller": "traefik.io/ingress-controller"}}
$(ingress shop)
$(ingress closed '"nginx.ingress.kubernetes.io/whitelist-source-range": "192.0.2.0/24"')
apiregistration.k8s.io/apiservices v1beta1.metrics.k8s.io apiregistration.k8s.io/v1 APIService {"spec": {"group": "metrics.k8s.io", \
"version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100, "service": {"namespace": "kube-system", "name": "metrics-server"}}}
END
next state.db --pki tls
printf '[plugins."io.containerd.grpc.v1.cri".registry]\nconfig_path = "/etc/containerd/certs.d"\n' >>/etc/containerd/config.toml
start_runtime
start kontiki-server "$KONTIKI" "${NEXT[@]}"
shows ok kubectl get --raw /readyz

promise METRICS_SERVER 'after you delete it with its APIService'
shows kube-system field apiservice/v1beta1.metrics.k8s.io .spec.service.namespace
follow METRICS_SERVER

of_source AGENTS_OF_K3S 'Its agents cannot start without a server of their own kind'
promise AGENTS_OF_K3S 'Replace the nodes right after the import'
kubectl delete node node >/dev/null
promise TWO_AUTHORITIES 'When no old kubeconfig or node is left'
follow TWO_AUTHORITIES
shows '@(000|401)' answer --cert old.crt --key old.key
shows 401 answer

promise SNAPSHOTS 'Kontiki makes no backups until you schedule them'
[ ! -e backups ]
follow SNAPSHOTS "DIRECTORY=$PWD/backups"
shows '?*' find backups -type f

promise FILES_OF_K3S 'The files on its hosts are not imported'
promise FILES_OF_K3S 'Give new nodes registries.yaml with --private-registry'
echo 'mirrors: {registry.example: {endpoint: ["http://127.0.0.1:5999"]}}' >registries.yaml
start mirror python3 -u -m http.server --bind 127.0.0.1 5999
promise FLAG_OF_KUBELET 'in the file of --kubelet-config' allowedUnsafeSysctls
promise FLAG_WITH_COUNTERPART 'pass' --seccomp-default=true
{ cat "$NO_EVICTION" && echo 'allowedUnsafeSysctls: [net.core.somaxconn]'; } >kubelet.yaml
NEW=(server "${NEXT[@]:2}" --kubelet-config kubelet.yaml --private-registry registries.yaml --seccomp-default=true)

promise ENCRYPTED_PODS 'is not Ready without them'
mkdir -p /run/bin/changes /run/bin/work
mount -t overlay overlay -o lowerdir=/usr/bin,upperdir=/run/bin/changes,workdir=/run/bin/work /usr/bin
mv /usr/bin/wg .
stop kontiki-server
start kontiki-server "$KONTIKI" "${NEW[@]}"
shows '*wg is missing*' field node/node '.status.conditions[?(@.status!="True")].message'
mv wg /usr/bin
shows True field node/node '.status.conditions[?(@.type=="Ready")].status'
shows '?*' wg show kontiki-wg public-key

promise LOCAL_PATH 'It keeps running, and its volumes stay in their directories'
promise LOCAL_PATH 'A new node finds them if it has the host name of the old one'
of_source LOCAL_PATH 'k3s-uninstall.sh deletes'
runs deployment/local-path-provisioner
shows kept in_web cat /data/index.html
shows 77 in_web cat /proc/sys/net/core/somaxconn
shows 'Seccomp:?2' in_web grep Seccomp: /proc/1/status
kubectl run mirrored --image registry.example/app:1 >/dev/null
shows '*/v2/app/manifests/1*' cat mirror.log

promise KONNECTIVITY 'Kontiki does not use it'
kubectl -n kube-system delete deployment konnectivity-agent --cascade=foreground >/dev/null
shows inside in_web echo inside

promise METRICS_SERVER 'It keeps running'
runs deployment/metrics-server
kubectl -n kube-system delete deployment metrics-server >/dev/null
shows 'node *m *' kubectl top node node --no-headers

promise CORE_DNS 'answer at the same address themselves, and do not read the Corefile'
runs deployment/coredns
shows '*10.43.0.7*' in_web nslookup web.kube-system.svc.cluster.local 10.43.0.10
shows '*NXDOMAIN*' in_web nslookup own.cluster.local 10.43.0.10

promise SERVICE_LB 'its Services keep the addresses that they have'
shows 192.0.2.1 field service/web ..ingress..ip -n kube-system
promise SERVICE_LB 'New nodes refuse its pods'
shows '*SysctlForbidden*' field events ..reason -n kube-system
promise SERVICE_LB 'delete its DaemonSet and clear its addresses'
kubectl -n kube-system delete daemonset svclb-web-0 >/dev/null
follow SERVICE_LB 'NAME=web -n kube-system'
promise BALANCING_NODES 'gives load balancers the addresses of all nodes' nodes/node
shows "$ADDRESS" field service/web ..ingress..ip -n kube-system
shows kept fetch "$ADDRESS:8080"

promise OTHER_BALANCER 'Kontiki gives new Services the addresses of nodes'
runs deployment/metallb-controller
kubectl create service loadbalancer new --tcp 8081 >/dev/null
shows "$ADDRESS" field service/new ..ingress..ip

promise INGRESS_CONTROLLER 'Kontiki leaves the Ingresses of its class alone'
runs deployment/traefik
shows '' field ingress/shop ..ingress..ip -n kube-system
promise INGRESS_CONTROLLER 'delete it with its Service, and change the class'
kubectl -n kube-system delete deployment/traefik service/traefik --timeout 120s >/dev/null
kubectl -n kube-system patch ingress/shop ingress/closed -p 'spec: {ingressClassName: kontiki}' >/dev/null
shows kept fetch -H 'Host: shop' "$ADDRESS"
promise ANNOTATIONS 'applies the common annotations' ingresses/kube-system/closed
shows 403 fetch -H 'Host: closed' -o /dev/null -w '%{http_code}' "$ADDRESS"

promise BALANCING_NODES 'Exclude a node'
follow BALANCING_NODES NAME=node
shows '' field service/new ..ingress..ip
