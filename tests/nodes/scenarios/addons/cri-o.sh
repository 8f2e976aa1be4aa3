#!/bin/bash
# An agent with CRI-O beside a server with containerd: pods work on it and outlast a restart of Kontiki, and each feature that needs
# containerd says so. The folder PROJECTS has the programs cri-o/crio, cri-o/pinns, cri-o/conmon and cri-o/runc.

export CRI_O_PROGRAMS=$PROJECTS/cri-o CRI_O_REGISTRY=172.30.0.254:5050
# CRI-O pulls the image of sandboxes, but runs it only in pods whose containers share their processes.
export CRI_O_PAUSE_IMAGE=docker.io/library/busybox:1.36
ON_CRI_O='nodeName: agent-0, terminationGracePeriodSeconds: 1'

once() { PATIENCE=0 shows "$@"; }
waiting() { field "pod/$1" '.status.containerStatuses[0].state.waiting.message'; }
event() { kubectl get events --field-selector "involvedObject.name=$1,reason=$2" -o 'jsonpath={.items[0].message}'; }
identities() { kubectl get pods web client -o 'jsonpath={.items[*].status.containerStatuses[*].containerID} {..restartCount}'; }

# with_image NAME IMAGE [POLICY]: creates a pod on the node with CRI-O.
with_image() {
    apply v1 Pod "$1" "spec: {$ON_CRI_O, containers: [{name: main, image: '$2', imagePullPolicy: ${3:-IfNotPresent}, command: [sleep, '9999']}]}"
}

# measured POD: names what the node has measured of a pod and of its container.
measured() {
    kubectl get --raw /api/v1/nodes/agent-0/proxy/stats/summary | python3 -c 'import json, sys
pod = next(pod for pod in json.load(sys.stdin)["pods"] if pod["podRef"]["name"] == sys.argv[1])
container = pod["containers"][0]
values = {
    "cpu": container.get("cpu", {}).get("usageCoreNanoSeconds"),
    "memory": container.get("memory", {}).get("workingSetBytes"),
    "network": pod.get("network", {}).get("rxBytes"),
}
print(*(name for name, value in values.items() if value))' "$1"
}

# reaches POD SERVICE
reaches() { shows "$2" kubectl exec "$1" -- timeout 5 wget -qO- "$2.default.svc.cluster.local"; }

step 'the agent changes to CRI-O, which pulls from a mirror in its own configuration'
nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" python3 -B "$REPOSITORY/tests/upstream/conformance/registry.py" \
    "$CACHE/images/busybox.tar" "${CRI_O_REGISTRY%:*}" "${CRI_O_REGISTRY#*:}" &
cluster kill --containers agent-0
PATH=$REPOSITORY/tests/scripts/cri-o:$PATH cluster restart agent-0
shows 'cri-o://1.36.*' field node/agent-0 .status.nodeInfo.containerRuntimeVersion

step 'pods have the network, host ports, logs, image volumes and their usage'
site web agent-0
site other server-0
pod client 'ports: [{containerPort: 80, hostPort: 8081}], volumeMounts: [{name: image, mountPath: /image}],
    resources: {limits: {memory: 64Mi}}' "$ON_CRI_O, volumes: [{name: image, image: {reference: 'busybox:1.36'}}]"
for name in web other client; do runs $name; done
reaches client other
reaches other web
shows 'waits' kubectl logs client
once '/image/bin/busybox' kubectl exec client -- ls /image/bin/busybox
kubectl exec client -- sh -c 'echo client >/tmp/index.html && httpd -h /tmp >/dev/null 2>&1'
shows 'client' fetch "$(field node/agent-0 '.status.addresses[0].address'):8081"
shows 'cpu memory network' measured client
shows 'client *m *Mi*' kubectl top pod client --no-headers
kubectl patch pod client --subresource resize -p 'spec: {containers: [{name: main, resources: {limits: {memory: 96Mi}}}]}' >/dev/null
shows '96Mi' field pod/client '.status.containerStatuses[0].resources.limits.memory'

step 'the containers outlast a restart of Kontiki, and new pods start'
before=$(identities)
for host in server-0 agent-0; do crash $host; done
site later agent-0
runs later
reaches client later
reaches other web
once "$before" identities
once 'waits' kubectl logs client

step 'a pushed image runs only on containerd'
other_image
"$KONTIKI" image push other.tar --kubeconfig "$KUBECONFIG" >/dev/null
with_image pushed other:1
shows '*it was pushed to the cluster, but only containerd can get such an image, and this node runs cri-o; run the pod on*' waiting pushed

step 'the node takes no part in the sharing of images'
"$KONTIKI" config set share-images=true --kubeconfig "$KUBECONFIG" >/dev/null
with_image absent busybox:absent
shows '*other nodes cannot help, because only containerd can share images, and this node runs cri-o*' waiting absent
with_image shared busybox:1.36 Always
runs shared
shows '*has to come from its registry: only containerd can share images*give the runtime a mirror.' event shared ImageNotShared
remove pod pushed absent shared

step 'the test of the network leaves the node out'
shows '*agent-0: not checked: *containerd*' "$KONTIKI" check cluster --kubeconfig "$KUBECONFIG"

step 'mirrors and archives are reported while they exist'
mkdir archives
mv other.tar archives/
echo 'mirrors: {docker.io: {endpoint: ["http://172.30.0.254:5051"]}}' >registries.yaml
KONTIKI_PRIVATE_REGISTRY=$FOLDER/registries.yaml KONTIKI_IMAGE_DIR=$FOLDER/archives crash agent-0
shows '*node agent-0 ignores the mirrors and TLS settings of registries.yaml, because its runtime is not containerd: docker.io*' admin status
shows '*node agent-0 imports no image archives, because its runtime is not containerd: */other.tar*' admin status
with_image mirrored busybox:1.36 Always
with_image archived archived:1 Never
runs mirrored
shows '*only containerd can use the others, and this node runs cri-o*registries.conf.d*' event mirrored RegistrySettingsIgnored
shows '*has not imported */other.tar: only containerd can import archives, and this node runs cri-o; put its images*' waiting archived
crash agent-0
shows '!(*NodeRuntimeSettingsRefused*)' admin status
shows '*ImageHasOneCopy*only containerd can store pushed images, and no other node runs it*' admin status

step 'deleted pods leave nothing in CRI-O'
remove pods --all
shows '' find agent-0/cri-o/overlay-containers -mindepth 1 -type d
