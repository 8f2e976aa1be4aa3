#!/bin/bash
# `kontiki status` names what is no longer served, and stops after the repair. The faults begin together, so that their grace
# periods overlap. With KONTIKI_FULL, the faults of hosts that take longer follow.

findings() {
    { "$KONTIKI" status -o json --kubeconfig "$KUBECONFIG" 2>/dev/null || true; } | python3 -c 'import json, sys
for one in json.load(sys.stdin)["findings"]:
    if not one["name"].startswith("NoRecent"): print(one["name"], one["subject"], one["health"], one["what"], "->", one["fix"])'
}
# finding NAME SUBJECT: prints the rest of a finding.
finding() { findings | sed -n "s,^$1 $2 ,,p"; }
# named NAME SUBJECT PATTERN: waits for a finding.
named() { shows "$3" finding "$1" "$2"; }
# certify NAME DAYS: replaces a Secret with a certificate.
certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out crt -subj /CN=a -days "$2" 2>/dev/null
    kubectl create secret generic "$1" --from-file tls.crt=crt --from-file tls.key=key --dry-run=client -o yaml | kubectl apply -f - >/dev/null
}
class() { apply networking.k8s.io/v1 IngressClass "$1" "spec: {controller: $2}"; }
publish() { kubectl create ingress "$1" --rule "$1.example/*=web:80${2:-}" "${@:3}" >/dev/null; }
address() { field "ingress/$1" '.status.loadBalancer.ingress[0].ip'; }
pool() { kubectl -n kube-system create configmap load-balancer --from-literal "addresses=$1" --dry-run=client -o yaml | kubectl apply -f - >/dev/null; }
# define PLURAL KIND [VERSIONS AND FURTHER FIELDS]
SCHEMA='served: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}'
define() {
    local single="versions: [{name: v1, storage: true, $SCHEMA}]"
    apply apiextensions.k8s.io/v1 CustomResourceDefinition "$1.example.com" "spec: {group: example.com, scope: Cluster,
        names: {plural: $1, kind: $2}, ${3:-$single}}"
}
ROOT=/var/lib/kontiki/volumes

encrypt_all
shows '*default*' kubectl get serviceaccounts
site web server-0
shows '' findings

# These have grace periods of 30 seconds.
kubectl create service clusterip empty --tcp 443 >/dev/null
apply admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration guard 'webhooks: [{name: guard.example.com, sideEffects: None,
    admissionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: empty}},
    rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [podtemplates]}]}]'
apply apiregistration.k8s.io/v1 APIService v1.gone.example.com 'spec: {group: gone.example.com, version: v1, groupPriorityMinimum: 1,
    versionPriority: 1, insecureSkipTLSVerify: true, service: {namespace: default, name: gone}}'
converted() {
    define "$1" "${1^}" "versions: [{name: v1, storage: true, $SCHEMA}, {name: v2, storage: false, $SCHEMA}],
        conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {$2}}}"
}
converted things 'service: {namespace: default, name: gone}'
converted stuffs "url: 'https://127.0.0.1:1/'"
define others Things
eventually apply example.com/v1 Stuffs one 'spec: {}'
pod foreign '' 'schedulerName: other'
pod gated '' 'schedulingGates: [{name: example.com/later}]'
pod large 'resources: {requests: {cpu: 999}}'
pod reader 'volumeMounts: [{name: f, mountPath: /f}]' 'volumes: [{name: f, configMap: {name: files}}]'
kubectl run absent --image absent:1 --image-pull-policy Never >/dev/null
apply v1 PersistentVolumeClaim data 'spec: {storageClassName: fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}'
# As in a cluster of an earlier version.
"$KONTIKI" config set k3s-classes=false >/dev/null
apply v1 PersistentVolumeClaim of-k3s 'spec: {storageClassName: local-path, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}'
publish of-k3s '' --class traefik
kubectl create namespace closed >/dev/null
kubectl -n closed create quota none --hard pods=0 >/dev/null
kubectl -n closed create job refused --image busybox:1.36 -- true >/dev/null

# An Ingress loses its addresses when a class of another controller appears, when its class is deleted, and when it gets another.
class own kontiki.local/ingress
publish classless
publish deleted '' --class own
publish moved '' --class kontiki
publish taken '' --class kontiki
certify soon 2
publish soon ,tls=soon --class kontiki
publish keyless ,tls=keyless --class kontiki
publish ordered ,tls=ordered --class kontiki --annotation kontiki.local/acme=true
for name in classless deleted moved taken; do shows '172.30.0.*' address $name; done
class other example.com/other
remove ingressclass own
for name in moved taken; do change ingress/$name '{ingressClassName: other}'; done
for name in classless deleted moved taken; do
    shows '' address $name
    shows '*NoLongerServed*no longer serves this Ingress*IngressClass*' kubectl events --for ingress/$name
done
# The addresses that the other controller writes stay.
kubectl patch ingress taken --subresource status --type merge -p 'status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}' >/dev/null
shows '' field ingress/taken .metadata.annotations

on agent-0 sh -c "mkdir -p $ROOT && mount -t tmpfs -o size=8m full $ROOT && touch $ROOT/.kontiki-new && fallocate -l 8m $ROOT/filler"
pool nonsense
named NodeDiskFull node/agent-0 'degraded the disk of node agent-0 for volumes is nearly full*'
named LoadBalancerPoolInvalid configmap/kube-system/load-balancer 'degraded*nonsense*'
named ServedCertificateExpiring ingress/default/soon 'degraded*default/soon that expires*'
named ServedCertificateUnusable ingress/default/keyless 'degraded*it does not exist*create secret tls keyless*'
named IngressNoLongerServed ingress/default/classless 'degraded*it has no class, and the IngressClass other*'
named IngressNoLongerServed ingress/default/deleted 'degraded*own does not exist*'
named IngressNoLongerServed ingress/default/moved 'degraded*other belongs to another controller*'
named DefinitionNotEstablished customresourcedefinition/others.example.com 'degraded*already in use*'
named PodGated pod/default/gated 'healthy*example.com/later*'
named PodUnschedulable pod/default/large 'healthy*Insufficient cpu*'
named PodImagePullFailing pod/default/absent 'healthy*ErrImageNeverPull*'
named PodCreationRefused job/closed/refused 'healthy*exceeded quota*'
named ClaimPending persistentvolumeclaim/default/of-k3s 'healthy*config set k3s-classes=true*'
named IngressNotServed ingress/default/of-k3s 'healthy*config set k3s-classes=true*'
named ClaimPending persistentvolumeclaim/default/data 'healthy*StorageClass fast does not exist*'
named PodVolumeNotMounted pod/default/reader 'healthy*configmap "files" not found*'
named PodWithoutScheduler pod/default/foreign 'healthy*scheduler other*'
named ServiceWithoutEndpoints service/default/empty 'healthy*app=empty*'
named WebhookWithoutBackend validatingwebhookconfiguration/guard 'degraded*default/empty has no ready endpoint*'
named WebhookWithoutBackend customresourcedefinition/things.example.com 'degraded*default/gone does not exist*'
named DefinitionNotListable customresourcedefinition/stuffs.example.com 'degraded*conversion webhook*'
named ApiServiceUnavailable apiservice/v1.gone.example.com 'degraded*gone*'
named AcmeFailing ingress/default/ordered 'degraded*the cluster has no authority*'
all=$(findings)
echo "$all"
[[ $all != *taken* && $all != *PRIVATE* && $all != *unknown* && $all != *server-0* ]]
test "$(address taken)" = 192.0.2.1

# A viewer gets the findings of the namespace without what its Secrets contain, and may read the usage of its pods.
"$KONTIKI" kubeconfig create jane --role view -n default --file jane --kubeconfig "$KUBECONFIG" >/dev/null
own=$("$KONTIKI" status --kubeconfig jane -o json || true)
[[ $own == *'ingress default/soon needs a new certificate'* && $own == *pod/default/large* ]]
[[ $own != *expires* && $own != *closed* && $own != *NodeDiskFull* && $own != *kube-system* ]]
shows '*web*' kubectl --kubeconfig jane top pods

on agent-0 rm $ROOT/filler
remove -n kube-system configmap/load-balancer
remove -n closed job/refused
remove --wait=false service/empty validatingwebhookconfiguration/guard apiservice/v1.gone.example.com pod/{foreign,gated,large,absent} \
    pvc/{data,of-k3s} ingress/{taken,ordered,of-k3s} crd/others.example.com ingressclass/other
for plural in things stuffs; do change crd/$plural.example.com '{conversion: {strategy: None, webhook: null}}'; done
remove --wait=false pod/reader
class own kontiki.local/ingress
change ingress/moved '{ingressClassName: kontiki}'
for name in soon keyless; do certify $name 90; done
shows '' findings
for name in classless deleted moved; do
    shows 'web' fetch --connect-to ::172.30.0.101: $name.example
    shows '172.30.0.*' address $name
    shows '' field ingress/$name .metadata.annotations
done
on agent-0 umount $ROOT
[ -n "${KONTIKI_FULL:-}" ] || exit 0

# The node has taken that file system for the disk of its volumes.
named VolumeDiskMissing node/agent-0 "degraded*touch $ROOT/.kontiki-new*"
on agent-0 touch $ROOT/.kontiki-new

# The servers cannot reach the agent, its nameserver is silent, a namespace waits for a finalizer, and the pool loses an address.
pool 172.30.0.210-172.30.0.211
apply v1 Service balanced 'spec: {type: LoadBalancer, loadBalancerIP: 172.30.0.211, selector: {run: web}, ports: [{port: 81}]}'
shows '172.30.0.211' field service/balanced '.status.loadBalancer.ingress[0].ip'
pod client '' 'nodeName: agent-0'
runs client
kubectl -n kube-system create configmap kube-dns --from-literal 'upstreamNameservers=["127.0.0.1:1"]' >/dev/null
asked() { kubectl exec client -- nslookup -type=a outside.example. >/dev/null 2>&1 || true; finding NodeNameserversSilent node/agent-0; }
apply v1 ConfigMap 'held, namespace: closed, finalizers: [example.com/held]' 'data: {}'
remove --wait=false namespace/closed
shows 'healthy*127.0.0.1:1*' asked
pool 172.30.0.210
on agent-0 nft 'add table ip shut; add chain ip shut in { type filter hook input priority -10; }; add rule ip shut in tcp dport 10250 drop'
on agent-0 ss -K sport = 10250 >/dev/null 2>&1 || true
named NodeUnreachable node/agent-0 'degraded*logs and exec*'
named LoadBalancerAddressLost service/default/balanced 'degraded*172.30.0.211*'
named NamespaceStuck namespace/closed 'healthy*example.com/held*'
findings
on agent-0 nft delete table ip shut
remove -n kube-system configmap/kube-dns
pool 172.30.0.210-172.30.0.211
kubectl -n closed patch configmap held --type merge -p 'metadata: {finalizers: null}' >/dev/null
shows '' findings

shows '*"certificate":*' field node/agent-0 '.metadata.annotations.kontiki\.local/host-report'
cluster pause agent-0
named NodeSilent node/agent-0 'degraded*has not contacted the servers*'
cluster resume agent-0
shows '' findings

# The kernel refuses the rules of one node, another program has a port of the ingress proxy, and a runtime has no socket.
on agent-0 python3 -c 'import socket, time; s = socket.create_server(("::", 31999), family=socket.AF_INET6); time.sleep(40)' &
shows '*python*' on agent-0 ss -ltnpH sport = 31999
kubectl -n kontiki-ingress patch service ingress --type json -p '[{op: replace, path: /spec/ports/0/nodePort, value: 31999}]' >/dev/null
nft=$(command -v nft)
on agent-0 sh -c "cp $nft $FOLDER/nft && mount --bind /bin/false $nft && $FOLDER/nft delete table ip kontiki"
mv server-0/containerd.sock server-0/away
named NodeIngressPortTaken node/agent-0 'degraded*31999*'
named NodeRulesRefused node/agent-0 'degraded*rules of Services*'
named NodeRuntimeDown node/server-0 'degraded*container runtime at *containerd.sock*'
on agent-0 umount "$nft"
mv server-0/away server-0/containerd.sock
shows '' findings
