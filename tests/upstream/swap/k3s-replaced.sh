#!/bin/bash
# A k3s whose network, load balancer and ingress controller were replaced by other programs is imported without its keys, and a
# worker node joins. Each step follows the report of the import.
# shellcheck disable=SC1091
. tests/upstream/swap/parts.sh
. tests/server/imports/prelude.sh
mkdir "$HOME/cell" && cd "$HOME/cell"
trap '[ $? = 0 ] || { set +e; timeout 10 kubectl get nodes,pods,services -A -o wide; tail -n 20 ./k*.log | cut -c 1-300; }' EXIT
export KUBECONFIG=/etc/kontiki/kubeconfig PATIENCE=300
NODE=10.0.0.12

keys_of_k3s
old=$(token tls/service.key https://kubernetes.default.svc.cluster.local)
echo '{kind: EncryptionConfiguration, resources: [{resources: ["*.*"], providers: [{kms: {name: a}}]}]}' | sed '1i# YAML' >encryption.yaml
mkdir -p /etc/cni/net.d
echo '{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "own0", "isDefaultGateway": true,
    "ipam": {"type": "host-local", "subnet": "10.42.7.0/24"}}' >/etc/cni/own.conf
claim='"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}'
datastore '["server", "--flannel-backend", "none", "--disable", "traefik", "--disable", "servicelb"]' <<END
serviceaccounts default/default v1 ServiceAccount {}
secrets default/token v1 Secret {"metadata": {"annotations": {"kubernetes.io/service-account.name": "default"}}, \
"type": "kubernetes.io/service-account-token", "data": {"token": "$(printf %s "${old##* }" | base64 -w0)"}}
$(workload DaemonSet cilium '"hostNetwork": true, "tolerations": [{"operator": "Exists"}], "volumes": [{"name": "cni", "hostPath": {"path": "/etc/cni"}}]' \
    '"command": ["sh", "-c", "cp /cni/own.conf /cni/net.d; sleep 9999"], "volumeMounts": [{"name": "cni", "mountPath": "/cni"}]')
$(workload Deployment metallb-controller)
$(workload Deployment web '' '"command": ["sh", "-c", "echo open >/index.html; httpd -f -h /"]')
networkpolicies kube-system/closed networking.k8s.io/v1 NetworkPolicy {"spec": {"podSelector": {}, "policyTypes": ["Ingress"]}}
ingress default/closed networking.k8s.io/v1 Ingress {"metadata": {"annotations": {"nginx.ingress.kubernetes.io/auth-url": "a"}}, \
"spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}}
storageclasses cinder storage.k8s.io/v1 StorageClass {"provisioner": "kubernetes.io/cinder"}
storageclasses driver storage.k8s.io/v1 StorageClass {"provisioner": "cinder.csi.openstack.org"}
$(for class in cinder driver; do
    echo "persistentvolumeclaims default/$class v1 PersistentVolumeClaim {\"spec\": {$claim, \"storageClassName\": \"$class\"}}"
done)
pods default/disk v1 Pod {"spec": {"volumes": [{"name": "a", "cinder": {"volumeID": "a"}}], "containers": [{"name": "a", \
"image": "busybox:1.36", "volumeMounts": [{"name": "a", "mountPath": "/a"}]}]}, "status": {"phase": "Pending", "qosClass": "BestEffort"}}
$(definition carts example.com Cart true '"properties": {"spec": {"type": "object"}}' '"preserveUnknownFields": true')
example.com/carts default/first example.com/v1 Cart {"spec": {"items": 1}}
END
next state.db --encryption-config encryption.yaml --accept-losses
has 'flags=--anonymous-auth=false --cni=none --disable=ingress --disable=servicelb'

promise KMS 'Kontiki keeps them in its data directory'
shows 0 grep -c '^kms ' /var/lib/kontiki/server/encryption.key
promise KMS 'Give the servers --kms-endpoint'
echo first >kms.sock.key
start kms env "PYTHONPATH=$REPOSITORY/tests/scripts" /usr/bin/python3 -Bu "$REPOSITORY/tests/nodes/scenarios/programs/kms.py" "$PWD/kms.sock"
shows ready cat kms.log
start kontiki-server "$KONTIKI" "${NEXT[@]}" --kms-endpoint "unix://$PWD/kms.sock"
shows ok kubectl get --raw /readyz
shows '[1-9]' grep -c '^kms ' /var/lib/kontiki/server/encryption.key

promise NO_PKI 'the cluster gets a new CA'
shows 000 answer
promise NO_PKI 'lose their access'
shows '@(000|401)' answer --insecure --cert old.crt --key old.key
shows 401 answer --insecure -H "$old"
promise NEW_TOKENS 'These Secrets get new tokens' secrets/default/token
with_new_token() { answer --insecure -H "Authorization: Bearer $(field secret/token .data.token | base64 -d)"; }
shows 200 with_new_token

promise WILDCARD 'it encrypts only the resources that have encrypted objects now'
kubectl create configmap before --from-literal a=readable >/dev/null
promise WILDCARD 'Add others when you begin to use them'
follow WILDCARD LIST=configmaps
kubectl create configmap after --from-literal a=concealed >/dev/null
grep -rqa '"readable"' /var/lib/kontiki/server
if grep -rla '"concealed"' /var/lib/kontiki/server; then false; fi

promise PRESERVED_FIELDS 'may drop the fields that the schema lacks'
promise PRESERVED_FIELDS 'Use x-kubernetes-preserve-unknown-fields in the schema'
kubectl patch crd carts.example.com --type json -p '[{"op": "replace", "path": "/spec/preserveUnknownFields", "value": false}, {"op": "add",
    "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/x-kubernetes-preserve-unknown-fields", "value": true}]' >/dev/null
shows 1 field cart/first .spec.items
kubectl label cart first a=b >/dev/null
shows 1 field cart/first .spec.items

kubectl delete node node >/dev/null
ip address replace "$NODE/24" dev eth0
start_runtime
promise CNI_PLUGIN 'Start new nodes with --cni none'
start kontiki-agent "$KONTIKI" agent --join "$SERVER" --token-file /var/lib/kontiki/server/agent-token --data-dir /var/lib/worker \
    --node-ip $NODE --cni none --disable ingress,servicelb --kubelet-config "$NO_EVICTION"
promise CNI_PLUGIN 'It keeps running, also on new nodes'
shows '10.42.7.*' field pods ..podIP -n kube-system -l k8s-app=web
of_source POLICIES 'k3s enforces NetworkPolicies also with another CNI plugin'
promise POLICIES 'Kontiki leaves them to the plugin'
shows open kubectl -n kube-system exec deployment/metallb-controller -- \
    timeout 3 wget -qO- "$(field pods ..podIP -n kube-system -l k8s-app=web)"

promise IN_TREE 'neither attaches nor mounts' loss cinder pods/default/disk
shows '*cinder*' field events ..message --field-selector involvedObject.name=disk,type=Warning
shows 'Pending false' field pod/disk '.status.phase} {..started'
# tests/nodes/scenarios mounts the volumes of a CSI driver.
promise IN_TREE 'Replace them by CSI volumes'
promise CLASSES 'These classes get no new volumes' storageclasses/cinder
promise CLASSES 'Use the name of a CSI driver'
lacks storageclasses/driver
shows cinder.csi.openstack.org field pvc/driver '.metadata.annotations.volume\.kubernetes\.io/storage-provisioner'
shows Pending field pvc/cinder .status.phase

promise OTHER_BALANCER 'start all hosts with --disable servicelb'
promise ANNOTATIONS 'start all hosts with --disable ingress'
kubectl create service loadbalancer new --tcp 8081 >/dev/null
shows '?*' field endpointslices ..uid -l kubernetes.io/service-name=new
shows '' field service/new '.status.conditions}{..ingress'
shows '' kubectl get ingressclass/kontiki namespace/kontiki-ingress --ignore-not-found
