#!/bin/bash
# Each host has its own processes. `extender.sh` plays this on its cluster.

# namespaces PID: prints those of a process of the machine.
namespaces() { readlink "/proc/$1"/ns/{pid,mnt,net,uts,ipc}; }
# inside SCRIPT: runs a script in the pod that sees the processes of its host.
inside() { kubectl exec seeing -- sh -c "$1"; }
# listener: prints the id of containerd on the machine.
listener() { pgrep --ns "$(cat agent-0/init.pid)" --nslist pid -o -x containerd; }

# Nothing enters process 1 unless it is known to be that of the host.
apart() {
    local init
    init=$(cat agent-0/init.pid)
    [ "$(namespaces "$init")" = "$(namespaces "$(cat agent-0/kontiki.pid)")" ]
    shows '' sh -c 'printf "%s\n" "$@" | sort | uniq -d' sh "$(namespaces "$init")" "$(namespaces $$)" \
        "$(namespaces "$(cat server-0/init.pid)")"
    shows "$(readlink "/proc/$init/ns/pid" "/proc/$init/ns/pid" | tr '[]' '??')" \
        inside 'readlink /proc/self/ns/pid; readlink /proc/1/ns/pid'
}

pod seeing 'securityContext: {privileged: true}, volumeMounts: [{name: root, mountPath: /rootfs, mountPropagation: HostToContainer}]' \
    'nodeName: agent-0, hostPID: true, volumes: [{name: root, hostPath: {path: /}}]'
apart
shows 'agent-0' inside 'cat /proc/[0-9]*/cmdline 2>/dev/null | tr "\0" "\n" | grep -A1 -x -e --host | grep -v "^--"'
shows 'agent-0' inside 'nsenter -t 1 -m -u -n -i hostname'
# As upstream's tests of volumes do it.
inside 'nsenter --mount=/rootfs/proc/1/ns/mnt -- sh -c "mkdir /run/entered && mount -t tmpfs entered /run/entered"'
shows 'entered' on agent-0 findmnt -no SOURCE /run/entered
shows '1' inside 'grep -c /rootfs/run/entered /proc/mounts'
test ! -e /run/entered

# The command for users enters the same namespaces, and finds the containerd of the host.
exec_on() { "$KONTIKI" local exec "$1" --name "${FOLDER##*/}" -- "${@:2}"; }
[ "$(exec_on agent-0 sh -c 'readlink /proc/self/ns/pid /proc/self/ns/mnt /proc/self/ns/net /proc/self/ns/uts /proc/self/ns/ipc')" = \
    "$(namespaces "$(cat agent-0/init.pid)")" ]
shows '*busybox:1.36*' exec_on agent-0 ctr images list --quiet
shows 'from a pipe' ends 42 eval 'echo from a pipe | exec_on agent-0 sh -c "cat; exit 42"'
shows '*no such host*' ends 6 exec_on agent-9 true

# A merge keeps the other contexts, the selected namespace and a link, and refuses a file that it does not understand.
at_home() { env -u KUBECONFIG -u SUDO_UID HOME="$FOLDER/home" "$@"; }
merge() { at_home "$KONTIKI" local kubeconfig "${FOLDER##*/}" --merge; }
mkdir -p home/.kube
ln -s ../linked home/.kube/config
echo 'clusters: 7' >home/linked
shows '*it is not a kubeconfig*' ends 2 merge
echo '{apiVersion: v1, kind: Config, users: [{name: kubernetes-admin, user: {token: "007"}}], contexts: [{name: work}]}' >home/linked
merge
at_home kubectl config set-context --current --namespace kube-system
merge
shows 'service/kube-dns' at_home kubectl get service kube-dns -o name
shows "kontiki-${FOLDER##*/} work 007" at_home kubectl config view --raw -o 'jsonpath={.contexts[*].name} {.users[*].user.token}'
test -L home/.kube/config

# Process 1 reaps an orphan, and ignores signals.
orphan=$(on agent-0 sh -c 'sleep 0.1 >/dev/null & echo $!')
shows 'gone' on agent-0 sh -c "test -e /proc/$orphan || echo gone"
init=$(cat agent-0/init.pid)
for signal in TERM INT HUP; do kill "-$signal" "$init"; done

# The pod outlives Kontiki and containerd, which ends when it is asked to.
container=$(field pod/seeing '.status.containerStatuses[0].containerID')
for signal in TERM KILL; do
    runtime=$(listener)
    kill "-$signal" "$runtime"
    shows 'gone' sh -c "test -e /proc/$runtime || echo gone"
    shows 'agent-0' inside 'nsenter -t 1 -u hostname'
done
crash agent-0
apart
shows "$init" cat agent-0/init.pid
shows "$container" field pod/seeing '.status.containerStatuses[0].containerID'

# The host ends with its process 1, and starts with a new one.
cluster kill --containers agent-0
cluster restart agent-0
test "$(cat agent-0/init.pid)" != "$init"
apart
shows '1' on agent-0 grep -c ' /proc ' /proc/self/mounts
remove pod seeing
