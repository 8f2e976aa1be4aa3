#!/bin/bash
# Functions for the scripts of this folder. They run in FOLDER, the directory of the cluster, which the hosts share with the
# machine. HERE is this folder, REPOSITORY is the checkout, and CACHE has the tools that `.ci/deps` installs.
set -Eeuo pipefail
export XDG_DATA_HOME=${FOLDER%/kontiki/*} PATH=$PATH:$CACHE/tools/bin PYTHONPATH=$REPOSITORY/tests/scripts
: "${PATIENCE:=150}"
# shellcheck source=tests/scripts/wait.sh
. "$REPOSITORY/tests/scripts/wait.sh"
trap 'echo "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND failed" >&2' ERR
trap finish EXIT

finish() {
    local code=$?
    jobs -p | xargs -r kill || true
    [ "$code" = 0 ] || { echo "== state of the cluster"; kubectl get pods -A -o wide; kubectl events | tail -n 30; tail -n 20 ./*/kontiki.log; last_words; } >&2
}

# last_words: prints what `ends` has last withheld, and the space on the disk, on which the health of a cluster depends.
last_words() { [ ! -e "$FOLDER/unexpected" ] || cat "$FOLDER/unexpected"; df -h "$FOLDER"; }

# cluster WORD…: runs `kontiki local` for this cluster.
cluster() { "$KONTIKI" local "$@" --name "${FOLDER##*/}" >/dev/null; }

# on HOST COMMAND…: runs a command in the namespaces of a host.
on() { nsenter --mount --net --pid -t "$(cat "$1/kontiki.pid")" "${@:2}"; }

# serve HOST PROGRAM ARGUMENT…: starts a program of `programs` on a host, and appends its output to the file HOST.calls.
# nsenter passes on no signal, so the program ends with it.
serve() {
    nsenter --mount --net --pid -t "$(cat "$1/kontiki.pid")" setpriv --pdeathsig TERM \
        /usr/bin/python3 -Bu "$HERE/programs/$2.py" "${@:3}" >>"$1.calls" &
}

# configure SETTINGS: restarts the first host with these fields of a KubeletConfiguration.
configure() {
    echo "{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, $1}" >kubelet.yaml
    export KONTIKI_KUBELET_CONFIG=$FOLDER/kubelet.yaml
    cluster restart server-0
}

# crash HOST: kills the process of a host and starts it again.
crash() { cluster kill "$1" && cluster restart "$1"; }

# ends CODE COMMAND…: prints the output of a command if it has this exit code.
ends() {
    local output code=0
    output=$("${@:2}" 2>&1) || code=$?
    [ "$code" != "$1" ] || { echo "$output"; return; }
    printf '== last unexpected exit code: %s\n%s\n' "${*:2}" "$output" >"$FOLDER/unexpected" || true
    echo "exit code $code"
}

# admin_on HOST WORD…: runs a command of kontiki for the server of a host. `admin` does so on the first host.
admin_on() { on "$1" "$KONTIKI" "${@:2}" --data-dir "$FOLDER/$1"; }
admin() { admin_on server-0 "$@"; }

# encrypt_all: encrypts the resources that a status reads from the store and the history.
encrypt_all() {
    local core=configmaps,events,nodes,persistentvolumeclaims,persistentvolumes,pods,services
    local workloads=daemonsets.apps,deployments.apps,replicasets.apps,statefulsets.apps,jobs.batch
    local others=endpointslices.discovery.k8s.io,ingresses.networking.k8s.io,leases.coordination.k8s.io
    "$KONTIKI" config set "encrypt-resources=$core,$workloads,$others" --kubeconfig "$KUBECONFIG" >/dev/null
}

# other_image: writes other.tar, an image with the programs of busybox and another digest than that in the cache.
other_image() {
    mkdir -p other/bin
    cp /bin/busybox other/bin/
    /bin/busybox --list | grep -vx busybox | xargs -I{} ln -s busybox other/bin/{}
    python3 "$REPOSITORY/examples/images/mkimage.py" other.tar other:1 other --level 0 >/dev/null
}

# has PROGRAM: whether a program is installed. Says what is skipped if it is not.
has() { command -v "$1" >/dev/null || { echo "SKIPPED: what needs $1 (as root, .ci/deps operate installs it)" | tee -a "${KONTIKI_SKIPS:-/dev/null}" >&2; false; }; }

# field OBJECT PATH: prints a field.
field() { kubectl get "$1" -o "jsonpath={$2}"; }

# apply VERSION KIND NAME FIELDS: creates or changes an object.
apply() { printf -- '---\n{apiVersion: %s, kind: %s, metadata: {name: %s}, %s}' "$@" | kubectl apply -f - >/dev/null; }

# pod NAME [FIELDS OF THE CONTAINER] [FIELDS OF THE POD]: creates a pod that waits for its end.
pod() { apply v1 Pod "$1" "spec: {containers: [{name: main, $WAITS, ${2:-}}], ${3:-}}"; }
WAITS="image: 'busybox:1.36', command: [sh, -c, 'trap \"echo stopped; exit\" TERM; echo waits; sleep 9999 & wait']"

runs() { shows 'Running' field "pod/$1" .status.phase; }
remove() { kubectl delete --timeout=150s "$@" >/dev/null; }

# outside COMMAND…: runs a command in the network of the hosts, outside the cluster.
outside() { nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" "$@"; }

# fetch ARGUMENT…: curl from outside the cluster.
fetch() { outside curl -sSg --noproxy '*' -m 3 "$@"; }

# site NAME NODE: creates a pod and a Service that answer with their name, and at /cgi-bin/env with what they know of a request.
site() {
    # shellcheck disable=SC2016
    kubectl run "$1" --image busybox:1.36 --port 80 --expose \
        --overrides '{"spec": {"nodeName": "'"$2"'", "terminationGracePeriodSeconds": 0}}' -- sh -c 'mkdir -p /w/cgi-bin /w/$0; cd /w
            echo $0 | tee index.html >$0/index.html; printf "#!/bin/sh\necho; env" >cgi-bin/env; chmod +x cgi-bin/env; httpd -f' "$1" >/dev/null
}

# change OBJECT SPEC: changes fields of an object.
change() { kubectl patch "$1" --type merge -p "spec: $2" >/dev/null; }

# A kernel without a module for IPVS would silently test the other mode.
[ -z "${KONTIKI_TEST_PROXY_MODE:-}" ] || shows "$KONTIKI_TEST_PROXY_MODE" on server-0 curl -s --noproxy '*' 127.0.0.1:10249/proxyMode

# With KONTIKI_TEST_NO_LOOP, the hosts cannot open /dev/loop-control until they are restarted.
for host in ${KONTIKI_TEST_NO_LOOP:+*/kontiki.pid}; do
    on "${host%/*}" sh -c 'touch /run/no-loop && mount --bind -o ro /run/no-loop /dev/loop-control'
done

# directory_volume NAMESPACE CLAIM NODE: gives a claim a volume of the type hostPath, as earlier versions have created them.
directory_volume() {
    local uid size
    read -r uid size < <(kubectl -n "$1" get "pvc/$2" -o 'jsonpath={.metadata.uid} {.spec.resources.requests.storage}{"\n"}')
    apply v1 PersistentVolume "pvc-$uid, annotations: {pv.kubernetes.io/provisioned-by: kontiki.local/directory}" "spec: {
        accessModes: [ReadWriteOnce], capacity: {storage: $size}, storageClassName: local, persistentVolumeReclaimPolicy: Delete,
        claimRef: {kind: PersistentVolumeClaim, apiVersion: v1, namespace: $1, name: $2, uid: $uid},
        hostPath: {path: /var/lib/kontiki/volumes/pvc-$uid, type: DirectoryOrCreate},
        nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$3]}]}]}}}"
}
