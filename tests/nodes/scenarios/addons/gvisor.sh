#!/bin/bash
# gVisor runs pods on an installed worker, with the drop-in examples/addons/gvisor.toml.
# The folder PROJECTS/gvisor has the static programs runsc and containerd-shim-runsc-v1, and those that runsc starts in gvisor-bin.
# The shim fails if root may not lower OOM scores, as in many containers. Such a machine also needs
# restricted/containerd-shim-runsc-v1, which continues after that error. With containerd 1.6, a shim must be as old as
# release 20240729.0, because that containerd cannot read the answer of recent ones.

# shellcheck source=tests/nodes/scenarios/addons/runtimes.sh
. "$HERE/addons/runtimes.sh"

# sandboxed NAME: creates a pod for the Service. It serves a ConfigMap, and logs each request.
sandboxed() {
    apply v1 Pod "$1, labels: {app: web}" "spec: {runtimeClassName: gvisor, terminationGracePeriodSeconds: 1,
        volumes: [{name: page, configMap: {name: page}}], containers: [{name: main, image: 'busybox:1.36',
        command: [httpd, -f, -vv, -p, '8080', -h, /page], volumeMounts: [{name: page, mountPath: /page}],
        resources: {limits: {memory: 512Mi}}, readinessProbe: {httpGet: {port: 8080}, timeoutSeconds: 5},
        startupProbe: {exec: {command: [test, -e, /page/index.html]}, timeoutSeconds: 30, periodSeconds: 3, failureThreshold: 30}}]}"
}
page() { apply v1 ConfigMap page "data: {index.html: $1}"; }

step 'the drop-in gives the worker a handler, and the cluster a RuntimeClass'
site client server-0
install_worker
import_image "$CACHE/images/busybox.tar"
worker cp -R -t /usr/local/bin "$PROJECTS"/gvisor/{runsc,gvisor-bin,containerd-shim-runsc-v1}
if ! choom -n -999 -- true 2>/dev/null; then
    echo "SKIPPED: the unchanged shim of gVisor, because root may not lower OOM scores" | tee -a "${KONTIKI_SKIPS:-/dev/null}" >&2
    worker install -t /usr/local/bin "$PROJECTS/gvisor/restricted/containerd-shim-runsc-v1"
fi
add_handler gvisor

step 'a pod of the class has the kernel of gVisor, and exchanges requests with a pod of the other node'
page first
apply v1 Service web 'spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}'
sandboxed old
serves web/index.html first
PATIENCE=0 shows agent-0 field pod/old .spec.nodeName
shows '*Starting gVisor*' kubectl exec old -- dmesg
shows client kubectl exec old -- timeout 10 wget -qO- client
shows '*url:/index.html*' kubectl logs old

step 'the metrics have the usage of the container, which its cgroup does not count'
kubectl exec old -- dd if=/dev/zero of=/dev/shm/filler bs=1M count=8 2>/dev/null
has_usage old
shows '*container_memory_working_set_bytes{container="main",namespace="default",pod="old"} [1-9]*' \
    kubectl get --raw /api/v1/nodes/agent-0/proxy/metrics/resource

step 'the pod outlasts a crash of both hosts, and a new one takes its place'
crash_both
page second
serves web second
shows '*filler*' kubectl exec old -- ls /dev/shm
sandboxed new
shows true field pod/new '.status.containerStatuses[0].ready'
PATIENCE=0 shows 0 restarts default
remove pod old
serves web second

step 'deleted pods leave nothing on the worker'
remove pod new
leaves_nothing
eventually admin status
