#!/bin/sh
# Two hosts of the last release, in IPVS mode, are upgraded and rolled back with `kontiki upgrade`. They keep their containers,
# a volume, a pushed image and the objects of the preview.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

PATIENCE=300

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
    eventually kontiki status
}

upgrade() {
    step "kontiki upgrade $*"
    plainly new/kontiki upgrade "$@"
}

install_last_release
start_peers
fill_cluster
is_whole_with old

upgrade apply /story/release
is_whole_with new
upgrade rollback
is_whole_with old

upgrade apply /story/release
upgrade commit
plainly kontiki config set ecdsa-tokens=true
is_whole_with new
step "done"
