#!/bin/bash
# A server starts with the command that the import of k3s prints. It keeps the protections and the keys of the source, and no
# object waits for a controller that has ended with k3s.
# shellcheck source=tests/server/imports/prelude.sh
. "$REPOSITORY/tests/server/imports/prelude.sh"
trap '[ $? = 0 ] || tail -n 20 log; jobs -p | xargs -r kill; wait' EXIT

keys_of_k3s
openssl genrsa -traditional -out second.key 2048 2>/dev/null
cat second.key >>tls/service.key
cat tls/other-ca.crt >>tls/client-ca.crt
echo '{"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Request", "verbs": ["delete"]}]}' >'audit policy'
echo '{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [{"name": "PodSecurity", "configuration":
    {"apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration", "defaults": {"enforce": "restricted"}}}]}' >admission
# ingress NAMESPACE/NAME HOST [METADATA]: a line for `datastore`.
ingress() {
    echo "ingress $1 networking.k8s.io/v1 Ingress" '{"metadata": {'"${3:-}"'}, "spec": {"rules": [{"host": "'"$2"'", "http": {"paths":' \
        '[{"path": "/'"${1#*/}"'", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}]}}]}}'
}
held() { echo '"metadata": {"finalizers": ['"$1"']}'; }
datastore '["server", "--kube-apiserver-arg", "--audit-policy-file=audit policy", "--kube-apiserver-arg", "audit-log-path=audit.log",
    "--kube-apiserver-arg", "admission-control-config-file=admission", "--kube-apiserver-arg", "service-account-issuer=https://old"]' <<END
minions node v1 Node {$(held '"wrangler.cattle.io/node", "wrangler.cattle.io/managed-etcd-controller"')}
minions other v1 Node {$(held '"wrangler.cattle.io/node", "wrangler.cattle.io/of-another-program"')}
serviceaccounts default/default v1 ServiceAccount {}
$(balancer default/web 7 80)
$(balancer default/leaving 8 81 '"deletionTimestamp": "2025-01-02T00:00:00Z", "deletionGracePeriodSeconds": 0')
$(balancer default/classy 9 82 '' '"loadBalancerClass": "example.com/own"')
$(service kube-system/kube-dns 10 53 '"labels": {"k8s-app": "kube-dns"}')
$(workload Deployment coredns)
$(ingress default/shop shop.example)
$(ingress kube-system/guest shop.example '"creationTimestamp": "2025-02-01T00:00:00Z"')
$(ingress default/login login.example '"annotations": {"traefik.ingress.kubernetes.io/router.middlewares": "default-auth@kubernetescrd"}')
$(definition helmcharts helm.cattle.io HelmChart)
$(definition etcdsnapshotfiles k3s.cattle.io ETCDSnapshotFile)
$(definition carts example.com Cart false)
example.com/carts default/hidden example.com/v1 Cart {}
helm.cattle.io/helmcharts default/chart helm.cattle.io/v1 HelmChart {$(held '"wrangler.cattle.io/on-helm-chart-remove"')}
k3s.cattle.io/etcdsnapshotfiles default/file k3s.cattle.io/v1 ETCDSnapshotFile {$(held '"wrangler.cattle.io/managed-etcd-snapshots-controller"')}
configmaps default/of-chart v1 ConfigMap {"metadata": {"annotations": {"meta.helm.sh/release-name": "chart"}}}
persistentvolumes disk v1 PersistentVolume {$(held '"kubernetes.io/pv-controller", "kubernetes.io/pv-protection"'), \
"spec": {"hostPath": {"path": "/a"}, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}}}
END
next state.db --pki tls --data-dir data
read -r port peer_port < <(python3 -BS -c 'import socket
print(*(one.getsockname()[1] for one in [socket.create_server(("127.0.0.1", 0)) for _ in "ab"]))')
export KUBECONFIG=$PWD/kubeconfig SERVER=https://127.0.0.1:$port
"$KONTIKI" "${NEXT[@]}" --bind 127.0.0.1 --port "$port" --peer-port "$peer_port" --kubeconfig kubeconfig >log 2>&1 &
while_waiting() { kill -0 %1; }
shows '*export KUBECONFIG*' cat log

promise FLAG_WITH_COUNTERPART 'does not carry over by itself: pass' --anonymous-auth=false
shows 401 answer
shows '*violates PodSecurity*' kubectl run root --image busybox --dry-run=server

has ecdsa-tokens=false extend-token-expiration=true
promise INGRESS_CHANGES 'serves one of these' router.middlewares ingresses/default/login
promise INGRESS_CHANGES 'serves one of these' share-hosts-with=kube-system ingresses/default/shop
shows kube-system field ingress/shop '.metadata.annotations.kontiki\.local/share-hosts-with'

promise TWO_AUTHORITIES 'Both CAs are trusted'
shows 200 answer --cert old.crt --key old.key
promise SEVERAL_CERTIFICATES 'has several certificates' client-ca.crt
promise SEVERAL_CERTIFICATES 'Only the first one is trusted'
shows '@(000|401)' answer --cert stranger.crt --key stranger.key
promise SEVERAL_KEYS 'has several keys' service.key
promise SEVERAL_KEYS 'Only tokens of the first one stay valid'
shows 200 answer -H "$(token tls/service.key https://old)"
shows 401 answer -H "$(token second.key https://old)"
shows 401 answer -H "$(token tls/service.key https://another)"

promise FINALIZER_REMOVED 'The import removes the finalizer' load-balancer-cleanup services/default/web
kubectl delete --timeout 120s service/web node/node helmchart/chart etcdsnapshotfile/file pv/disk >/dev/null
shows '*"level":"Request"*' grep -m 1 services/web audit.log
promise FINALIZER_REMOVED 'only waited for it is left out' services/default/leaving
shows '*NotFound*' kubectl get service leaving
promise CONTROLLERS_OF_K3S 'Their controller was a part of the old servers' helmcharts/default/chart
promise CONTROLLERS_OF_K3S 'What it has installed stays'
shows configmap/of-chart kubectl get configmap/of-chart -o name
promise FINALIZER_KEPT 'does not remove' wrangler.cattle.io/of-another-program nodes/other
promise FINALIZER_KEPT 'when you delete it' load-balancer-cleanup services/default/classy
kubectl delete --wait=false service/classy node/other >/dev/null
shows '["wrangler.cattle.io/of-another-program"]' field node/other .metadata.finalizers
follow FINALIZER_KEPT OBJECT='service/classy node/other'
shows '' kubectl get service/classy node/other --ignore-not-found

# Cilium and kube-proxy refuse the packets for a Service without endpoints, unless it has this label.
promise CORE_DNS 'keep other proxies from refusing the address of its Service'
follow CORE_DNS
shows kontiki-dns field service/kube-dns '.metadata.labels.service\.kubernetes\.io/service-proxy-name' -n kube-system

# The same server is now the source.
has carts.example.com=1
imports --kubeconfig kubeconfig --check --accept-losses
promise NO_VERSION 'the API does not show their objects' loss carts.example.com
promise NO_VERSION 'Import a snapshot'
lacks carts.example.com=
promise RUNNING 'The source is running'
promise RUNNING 'is not in this import'
revision=$(sed -n 's/.*accepts after revision \([0-9]*\) .*/\1/p' report)
[ "$(kubectl create configmap later -o 'jsonpath={.metadata.resourceVersion}')" -gt "$revision" ]
