#!/bin/bash
# The rows of docs/operate/troubleshooting.md, on three servers and an agent. Every server has to name each trouble within a
# minute, and to have no finding a minute after the repair. troubles.tsv has the expected findings. A provocation NAME consists of
# the functions provoke_NAME and repair_NAME.

api=https://172.30.0.1:6443
mocks=172.30.0.101
missed=0
declare -A clients

judge() { outside setpriv --pdeathsig TERM python3 -B "$HERE/programs/troubles.py" "$@"; }

# together PROVOCATION…: provokes all, and then repairs all. A miss does not end the script, so that one run shows every miss.
together() {
    each provoke named "$@"
    each repair ended "$@"
    judge clean || missed=1
}
each() {
    local name judging
    : >'done'
    judge "$2" "${@:3}" &
    judging=$!
    for name in "${@:3}"; do
        "$1_$name" >/dev/null
        echo "$name $(seconds_up)" >>'done'
    done
    wait "$judging" || missed=1
}

discard() { kubectl delete --wait=false --grace-period=1 "$@"; }
claim() { apply v1 PersistentVolumeClaim "$1" "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}, ${2:-}}"; }
# mounting POD SOURCE [FIELDS OF THE POD]
mounting() { pod "$1" 'volumeMounts: [{name: data, mountPath: /data}]' "volumes: [{name: data, $2}], ${3:-}"; }

# account NAME: creates a service account that may edit objects, and prints the header with its token.
account() {
    kubectl create serviceaccount "$1" >/dev/null
    kubectl create rolebinding "$1" --clusterrole edit --serviceaccount "default:$1" >/dev/null
    echo "Authorization: Bearer $(kubectl create token "$1")"
}
# repeatedly NAME SECONDS COMMAND…: repeats a command in the background until `cease NAME`.
repeatedly() {
    (while sleep "$2"; do "${@:3}" >/dev/null 2>&1 || true; done) &
    clients[$1]=$!
}
cease() { kill "${clients[$1]}"; }

# A pod is pending

provoke_large() { pod large 'resources: {requests: {cpu: 999}}'; }
repair_large() { discard pod large; }

provoke_taint() {
    kubectl taint node server-2 reserved:NoSchedule
    pod intolerant '' 'nodeSelector: {kubernetes.io/hostname: server-2}'
}
repair_taint() { kubectl taint node server-2 reserved-; }

provoke_selector() { pod choosy '' 'nodeSelector: {disk: fast}'; }
repair_selector() { kubectl label node server-0 disk=fast; }

provoke_image() { apply v1 Pod imageless 'spec: {containers: [{name: main, image: "127.0.0.1:1/absent:1", command: [sleep, "9999"]}]}'; }
repair_image() { kubectl set image pod/imageless main=busybox:1.36; }

provoke_exit() { apply v1 Pod exiting "spec: {containers: [{name: main, image: 'busybox:1.36', command: [sh, -c, 'exit 3']}]}"; }
repair_exit() { discard pod exiting; }

provoke_gate() { pod gated '' 'schedulingGates: [{name: example.com/approval}]'; }
repair_gate() { change pod/gated '{schedulingGates: null}'; }

provoke_scheduler() { pod foreign '' 'schedulerName: other-scheduler'; }
repair_scheduler() { discard pod foreign; }

provoke_quota() {
    kubectl create namespace limited
    kubectl -n limited create quota none --hard pods=0
    shows 0 kubectl -n limited get quota none -o 'jsonpath={.status.hard.pods}'
    kubectl -n limited apply -f - <<<"{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: refused}, spec: {selector: {matchLabels: {a: b}},
        template: {metadata: {labels: {a: b}}, spec: {containers: [{name: main, $WAITS}]}}}}"
}
# The controller retries with a growing pause, so the ReplicaSet is also changed.
repair_quota() {
    kubectl -n limited delete quota none
    kubectl -n limited scale replicaset refused --replicas 2
}

# A DNS name is not resolved

provoke_headless() { apply v1 Service headless 'spec: {clusterIP: None, selector: {role: headless}, ports: [{port: 80}]}'; }
repair_headless() { discard service headless; }

provoke_endpoints() { apply v1 Service empty 'spec: {selector: {role: web}, ports: [{port: 80}]}'; }
repair_endpoints() { kubectl label pod client role=web; }

# Each name is new, because the node caches answers.
resolve() { kubectl exec client -- nslookup -type=a "name-$(seconds_up).example."; }
provoke_nameserver() {
    touch mute
    repeatedly nameserver 4 resolve
}
repair_nameserver() { rm mute; }

# A volume is not mounted

provoke_configmap() { mounting reader 'configMap: {name: files}'; }
# A node retries a mount with a pause that grows to two minutes. Until then, the finding is true.
repair_configmap() { kubectl create configmap files && runs reader; }

provoke_secret() { mounting confidant 'secret: {secretName: words}'; }
repair_secret() { kubectl create secret generic words && runs confidant; }

provoke_class() {
    claim classless 'storageClassName: absent'
    mounting classless 'persistentVolumeClaim: {claimName: classless}'
}
repair_class() { discard pod/classless pvc/classless; }

provoke_provisioner() {
    apply storage.k8s.io/v1 StorageClass orphan 'provisioner: example.com/absent'
    claim unprovided 'storageClassName: orphan'
}
repair_provisioner() { discard pvc unprovided; }

provoke_cordon() {
    kubectl cordon agent-0
    mounting keeper 'persistentVolumeClaim: {claimName: kept}'
}
repair_cordon() { kubectl uncordon agent-0; }

# The driver runs on the node, but has no controller.
provoke_attach() {
    apply storage.k8s.io/v1 CSIDriver test.io 'spec: {attachRequired: true}'
    apply v1 PersistentVolume disk 'spec: {capacity: {storage: 10Mi}, accessModes: [ReadWriteOnce], csi: {driver: test.io, volumeHandle: one}}'
    claim unattached "volumeName: disk, storageClassName: ''"
    mounting unattached 'persistentVolumeClaim: {claimName: unattached}' 'nodeName: server-0'
}
repair_attach() { discard pod/unattached pvc/unattached pv/disk; }

provoke_driver() {
    apply storage.k8s.io/v1 CSIDriver inline.example.com 'spec: {attachRequired: false, volumeLifecycleModes: [Ephemeral]}'
    mounting driverless 'csi: {driver: inline.example.com}'
}
repair_driver() { discard pod driverless; }

# The API is slow

maps=$api/api/v1/namespaces/default/configmaps

provoke_lists() { repeatedly lists 1 fetch -k -H "$(account poller)" "$maps" "$maps" "$maps" "$maps"; }
repair_lists() { cease lists; }

# write HEADER PROGRAM: sets a value to the name of the program.
write() {
    fetch -k -H "$1" -A "$2" -X PATCH -H 'Content-Type: application/merge-patch+json' -d "{\"data\": {\"by\": \"$2\"}}" "$maps/disputed"
}
fight() { write "$1" left && write "$2" right; }
provoke_fight() {
    kubectl create configmap disputed
    repeatedly fight 0.5 fight "$(account left)" "$(account right)"
}
repair_fight() { cease fight; }

# admitted HEADER COUNT: sends requests at the same time, for which the webhook is called.
admitted() {
    local urls=() count
    for ((count = 0; count < $2; count++)); do urls+=("$maps?dryRun=All"); done
    fetch -k -m 10 -Z --parallel-immediate -H "$1" --json '{"metadata": {"name": "slow", "labels": {"slow": "yes"}}}' "${urls[@]}"
}
provoke_webhook() {
    apply admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration slow "webhooks: [{name: slow.example.com, sideEffects: None,
        admissionReviewVersions: [v1], clientConfig: {url: 'https://$mocks:8443', caBundle: $(base64 -w0 webhook.crt)},
        objectSelector: {matchLabels: {slow: 'yes'}},
        rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]}]"
    repeatedly webhook 3 admitted "$(account patient)" 1
}
repair_webhook() {
    kubectl delete validatingwebhookconfiguration slow
    cease webhook
}

# The requests keep their seats while the slow webhook has them.
provoke_crowd() {
    apply flowcontrol.apiserver.k8s.io/v1 PriorityLevelConfiguration narrow 'spec: {type: Limited,
        limited: {nominalConcurrencyShares: 1, borrowingLimitPercent: 0, limitResponse: {type: Reject}}}'
    apply flowcontrol.apiserver.k8s.io/v1 FlowSchema narrow "spec: {priorityLevelConfiguration: {name: narrow}, matchingPrecedence: 500,
        rules: [{subjects: [{kind: ServiceAccount, serviceAccount: {namespace: default, name: crowd}}],
        resourceRules: [{verbs: ['*'], apiGroups: ['*'], resources: ['*'], namespaces: ['*']}]}]}"
    repeatedly crowd 4 admitted "$(account crowd)" 12
}
repair_crowd() {
    kubectl delete flowschema narrow
    cease crowd
}

add_ballast() { kubectl create configmap "ballast-$RANDOM" --from-file ballast; }
provoke_memory() {
    "$KONTIKI" config set memory-limit=1Mi
    for bytes in 60000 6000; do
        head -c "$bytes" /dev/urandom >ballast
        shows '*memory limit*' add_ballast
    done
}
repair_memory() { "$KONTIKI" config set memory-limit=1Gi; }

# A server crashes repeatedly

restart() { "$KONTIKI" local stop -q "${FOLDER##*/}" && "$KONTIKI" local start -q "${FOLDER##*/}"; }
provoke_controllers() { KONTIKI_NO_CONTROLLERS=true restart; }
repair_controllers() { restart; }

# A cluster without troubles: a pod that a NetworkPolicy isolates, a volume, a nameserver, and verified backups.
openssl req -x509 -newkey rsa:2048 -nodes -keyout webhook.key -out webhook.crt -subj /CN=webhook \
    -addext "subjectAltName=IP:$mocks" -addext basicConstraints=CA:FALSE 2>/dev/null
encrypt_all
serve server-0 storage server-0 "$FOLDER/disks"
serve agent-0 unwell "$mocks" "$FOLDER"
kubectl -n kube-system create configmap kube-dns --from-literal "upstreamNameservers=[\"$mocks:5353\"]"
apply networking.k8s.io/v1 NetworkPolicy isolation 'spec: {podSelector: {}, policyTypes: [Egress]}'
pod client '' 'nodeName: server-1'
claim kept
mounting first 'persistentVolumeClaim: {claimName: kept}' 'nodeSelector: {kubernetes.io/hostname: agent-0}'
runs client
runs first
remove pod first
shows '*NXDOMAIN*' resolve
grep -q query agent-0.calls
admin backup schedule "$FOLDER/backups"
# verify: follows the advice of the status, if it has this one.
verify() {
    local advice
    advice=$("$KONTIKI" status -o json | grep -o 'backup verify [^"]*' | sed -n 1p) || true
    # shellcheck disable=SC2086
    [ -z "$advice" ] || "$KONTIKI" $advice >/dev/null
}
repeatedly verify 10 verify
judge clean || judge clean

together large taint selector image exit gate scheduler quota headless endpoints nameserver class provisioner cordon attach driver \
    configmap secret
cease nameserver
together lists fight webhook crowd
together memory
together controllers
[ "$missed" = 0 ]
