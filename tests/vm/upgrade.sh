#!/bin/sh
# Two hosts of the last release, in IPVS mode, are upgraded and rolled back with `kontiki upgrade`. They keep their containers,
# a volume, a pushed image, their backups, a host that two namespaces share, and the objects of the preview. At the end, the
# keys that the last release has exported restore a backup of the new one.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

PATIENCE=300
backups=/var/backups/kontiki

install_last_release() {
    step "the last release is installed"
    for host in one two; do on $host systemctl start ssh; done
    plainly old/kontiki install server
    cp /var/lib/kontiki/server/agent-token token
    plainly on two /story/old/kontiki install agent --join https://10.0.0.11:6443 --token-file /story/token
}

# The pod is not root. Only the host `one` has loop devices.
fill_cluster() {
    step "the cluster gets the preview, a pushed image and a volume"
    plainly kontiki config set preview=1.37 >/dev/null
    plainly kontiki image push busybox.tar --name example.com/pushed:1
    eventually kubectl get devicetaintrules
    create <<END
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: broken}
spec: {deviceSelector: {driver: gpu.example.com}, taint: {key: example.com/broken, effect: NoSchedule}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  nodeSelector: {kubernetes.io/hostname: one}
  securityContext: {runAsUser: 1001}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers: [{name: main, image: "example.com/pushed:1", command: [sleep, "99999"], volumeMounts: [{name: data, mountPath: /data}]}]
END
    kubectl wait --for=condition=Ready --timeout=300s pod/writer >/dev/null
    : >written
    containers >containers-before
}

share_host() {
    step "two namespaces share the host of an Ingress"
    for tenant in shop guest; do
        kubectl create namespace $tenant >/dev/null
        eventually kubectl -n $tenant run web --image busybox:1.36 --port 8080 --expose -- \
            sh -c "mkdir /tmp/$tenant; echo $tenant >/tmp/$tenant/index.html; exec httpd -f -p 8080 -h /tmp"
        kubectl -n $tenant create ingress web --rule "shared.example/$tenant*=web:8080" >/dev/null
    done
}

schedule_backups() {
    step "backups are scheduled, and the keys are exported"
    plainly kontiki backup schedule $backups --volumes-every 1m
    plainly kontiki backup export-keys keys.json
}

site() {
    entrance=$(kubectl -n "$1" get ingress web -o 'jsonpath={.status.loadBalancer.ingress[0].ip}')
    on outside busybox timeout 3 busybox wget -q -O- --header 'Host: shared.example' "http://$entrance/$1/"
}

last_backup() { kubectl get pv -o 'jsonpath={..annotations.kontiki\.local/backup}' | sed -n 's/.*"last":{\([^}]*\)}.*/\1/p'; }

# The backup that ends next may have begun earlier, so this waits for two.
volume_is_backed_up() {
    for _ in 1 2; do
        earlier=$(last_backup)
        eventually has_later_backup
    done
}
has_later_backup() { later=$(last_backup) && [ -n "$later" ] && [ "$later" != "$earlier" ]; }

containers() { kubectl get pods left right writer -o 'jsonpath={..containerID} {..startedAt}'; }

# A new pod on the worker needs the pushed image, a trust bundle of the preview, and a token that the server accepts.
new_pod_runs() {
    create <<END
apiVersion: v1
kind: Pod
metadata: {name: new}
spec:
  nodeName: two
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 1001}
  volumes:
  - name: trust
    projected: {sources: [{clusterTrustBundle: {signerName: kubernetes.io/kube-apiserver-serving, labelSelector: {}, path: ca.pem}}]}
  containers:
  - {name: main, image: "example.com/pushed:1", imagePullPolicy: Always, command: [sleep, "99999"], volumeMounts: [{name: trust, mountPath: /trust}]}
END
    shows '*BEGIN CERTIFICATE*' kubectl exec new -- cat /trust/ca.pem
    token=$(kubectl exec new -- cat /var/run/secrets/kubernetes.io/serviceaccount/token)
    shows '*serviceaccount:default:default*' kubectl auth whoami --kubeconfig /dev/null --server https://127.0.0.1:6443 \
        --insecure-skip-tls-verify --token "$token"
    kubectl delete pod new >/dev/null
}

# is_whole_with SIDE: both services run the program `old` or `new`, and nothing is lost.
is_whole_with() {
    step "both hosts run the $1 program, and the cluster has everything"
    for host in one two; do
        on $host cmp "/proc/$(on $host systemctl show --property MainPID --value kontiki)/exe" "/story/$1/kontiki"
    done
    uses ipvs
    shows "$(cat containers-before)" containers
    shows example.com/broken kubectl get devicetaintrule broken -o 'jsonpath={.spec.taint.key}'

    echo "$1" >>written
    eventually kubectl exec writer -- true
    kubectl exec writer -- sh -c "echo $1 >>/data/written"
    shows "$(cat written)" kubectl exec writer -- cat /data/written

    new_pod_runs
    shows "right sees $(address left)" get left to-right
    for host in 10.0.0.11 10.0.0.12; do shows 'right sees *' get outside $host:30080; done
    for tenant in shop guest; do shows $tenant site $tenant; done
    volume_is_backed_up
    plainly kontiki backup verify $backups --keys keys.json
    eventually kontiki status
}

# The server loses its data, with the volume and the pushed image. Only the backups and the first export of the keys are left.
restore_with_old_keys() {
    step "the keys from before the upgrade restore a backup from after it"
    plainly kontiki backup create $backups
    on two systemctl stop kontiki
    plainly kontiki uninstall --keep-data --yes
    rm -rf /var/lib/kontiki /var/lib/kontiki-containerd /etc/kontiki

    plainly new/kontiki restore --cluster --volumes --from $backups --keys keys.json --at latest
    plainly new/kontiki install server
    plainly kontiki volume wait
    shows "$(cat written)" kubectl exec writer -- cat /data/written
    shows true kubectl -n kube-system get configmap kontiki-settings -o 'jsonpath={.data.ecdsa-tokens}'
}

upgrade() {
    step "kontiki upgrade $*"
    plainly new/kontiki upgrade "$@"
}

install_last_release
start_peers
fill_cluster
share_host
schedule_backups
is_whole_with old

upgrade apply /story/release
is_whole_with new
upgrade rollback
is_whole_with old

upgrade apply /story/release
upgrade commit
plainly kontiki config set ecdsa-tokens=true
is_whole_with new
restore_with_old_keys
step "done"
