#!/bin/bash
# Device plugins, ResourceClaims and exclusive CPUs, and what the PodResources API and the Pods API say about them.

SETTINGS='cpuManagerPolicy: static, memoryManagerPolicy: Static, topologyManagerPolicy: single-numa-node,
  seccompDefault: true, podPidsLimit: 40'
# shellcheck source=tests/nodes/scenarios/chained.sh
. "$HERE/chained.sh"
# shellcheck source=tests/nodes/scenarios/certificates.sh
. "$HERE/certificates.sh"

assigned() { on server-0 /usr/bin/python3 -B "$HERE/programs/podresources.py" "$@"; }
widgets() { field node/server-0 '.status.allocatable.test\.io/widget} of {.status.capacity.test\.io/widget'; }
shows '*the resource name is invalid*' on server-0 /usr/bin/python3 -B "$HERE/programs/devices.py" cpu
serve server-0 devices test.io/widget
plugin=$!
shows '3 of 4' widgets
two='resources: {limits: {test.io/widget: 2}}'
pod first "$two" "initContainers: [{name: init, image: 'busybox:1.36', command: ['true'], $two}]"
shows 'bc' kubectl exec first -c main -- sh -c 'test -c /dev/widget && echo $WIDGETS'

# The agent remembers the devices of a pod, which keeps running without the plugin.
kill "$plugin"
crash server-0
shows '0 of 0' widgets
is_certified_again
shows 'pods first
node*memory=*Mi
first/main test.io/widget=b test.io/widget=c
pod other in namespace default not found' assigned first other
serve server-0 devices test.io/widget
pod second 'resources: {limits: {test.io/widget: 1}}'
shows 'a' kubectl exec second -- sh -c 'echo $WIDGETS'
pod third "$two"
shows '*Insufficient test.io/widget*' kubectl events --for pod/third
remove pod first
shows 'bc' kubectl exec third -- sh -c 'echo $WIDGETS'
shows $'start bc\nstart bc\nstart a\nstart bc' cat server-0.calls
shows $'pods second third\nnode test.io/widget=a test.io/widget=b test.io/widget=c [cm]*' assigned
shows $'listed second third\nwatched second third' on server-0 /usr/bin/python3 -B "$HERE/programs/pods.py"

# A running container leaves the CPU that another one gets, and returns afterwards.
if [ "$(nproc)" -ge 2 ]; then
    all=$(kubectl exec second -- nproc)
    pod pinned 'resources: {limits: {cpu: 1, memory: 64Mi}}'
    shows '1' kubectl exec pinned -- nproc
    shows "$((all - 1))" kubectl exec second -- nproc
    shows '*node * cpus=*pinned/main cpus=1 memory=64Mi' assigned pinned
    cpus() { kubectl exec "$1" -- grep Cpus_allowed_list /proc/1/status; }
    test "$(cpus pinned)" != "$(cpus second)"
    remove pod pinned
    shows "$all" kubectl exec second -- nproc
fi

# Two pods share a claim. A taint of its device evicts the last one, and the device is released.
: >server-0.calls
slice() {
    apply resource.k8s.io/v1 ResourceSlice cards "spec: {driver: test.io, nodeName: server-0,
      pool: {name: cards, resourceSliceCount: 1}, devices: [{name: card, ${1:-}}]}"
}
slice
apply resource.k8s.io/v1 DeviceClass card 'spec: {}'
apply resource.k8s.io/v1 ResourceClaim card 'spec: {devices: {requests: [{name: one, exactly: {deviceClassName: card}}]}}'
apply resource.k8s.io/v1 DeviceTaintRule repair 'spec: {deviceSelector: {pool: cards}, taint: {key: repair, effect: NoSchedule}}'
shows 'OtherEffect' field devicetaintrule/repair '.status.conditions[0].reason'
for name in left right; do
    pod "$name" 'resources: {claims: [{name: card}]}' 'resourceClaims: [{name: card, resourceClaimName: card}]'
done
shows '*cannot allocate all claims*' kubectl events --for pod/left
change devicetaintrule/repair '{taint: {effect: None}}'
shows '*DRA driver test.io is not registered*' kubectl events
serve server-0 claims
runs left
runs right
shows '*right/main default/card=test.io/cards/card' assigned right
remove pod left
shows 'prepare card' uniq server-0.calls
slice 'taints: [{key: broken, effect: NoExecute}]'
shows '*NotFound*' kubectl get pod right
shows $'prepare card\nunprepare card' uniq server-0.calls
shows '' field resourceclaim/card '.status.allocation}{.metadata.finalizers'
is_chained
