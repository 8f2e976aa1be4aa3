#!/bin/bash
# Each namespace gets one bad change between harmless ones. `kontiki status` names it first, and its next step, run as printed,
# repairs the application. All fail at the same time, so that their grace periods overlap.

kontiki() { "$KONTIKI" "$@"; }
helm() { "$CACHE/clients/helm-4" "$@"; }
# Runs kubectl in the namespace of the present case.
here() { kubectl -n "$name" "$@" >/dev/null; }
container() { here patch deployment/web -p "spec: {template: {spec: {containers: [{name: main, $1}]}}}"; }
restart() { here rollout restart deployment/web; }

# The program ends unless it has its settings.
# shellcheck disable=SC2016
PROGRAM='[ "$MODE$COLOUR$(cat /secret/password)" = fastredsesame ] || exit 1; httpd -h /secret -p 8080; exec sleep 9999'
# application KIND STRATEGY [IMAGE] [PROBE] [SOURCE OF A FURTHER VOLUME]
application() {
    cat <<END
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {mode: fast}}
---
{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {password: sesame}}
---
{apiVersion: apps/v1, kind: $1, metadata: {name: web}, spec: {$2, selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {terminationGracePeriodSeconds: 0, automountServiceAccountToken: false,
    volumes: [{name: secret, secret: {secretName: login}}, {name: data, ${5:-emptyDir: {\}}}],
    containers: [{name: main, image: '${3:-busybox:1.36}', command: [sh, -c, '$PROGRAM'],
      env: [{name: MODE, valueFrom: {configMapKeyRef: {name: settings, key: mode}}}, {name: COLOUR, value: red}],
      volumeMounts: [{name: secret, mountPath: /secret}, {name: data, mountPath: /data}],
      readinessProbe: {periodSeconds: 3, failureThreshold: 2, timeoutSeconds: 3, ${4:-$LISTENS}}}]}}}}
END
}
RECREATE='strategy: {type: Recreate}' ORDERED='serviceName: web' LISTENS='tcpSocket: {port: 8080}'
deploy() { application "$@" | here apply -f -; }
# The application is ready while it reaches a Service.
with_backend() {
    here run backend --image busybox:1.36 --port 80 --expose -- httpd -f
    deploy Deployment "$RECREATE" '' 'exec: {command: [nc, -w2, backend, "80", -e, "true"]}'
}

# A case NAME has the function break_NAME, and may have set_up_NAME. This is the finding and the change that it names first.
declare -A expected=(
    [tag]='WorkloadDown*the image absent:1*|kubectl-set*: image busybox:1.36 → absent:1'
    [helm]='WorkloadDown: statefulset*|helm (user *): image busybox:1.36 → absent:2'
    [command]='RolloutStalled*|*: command *→ ?"false"?'
    [variable]='WorkloadDown*|*: env?COLOUR?.value red → blue'
    [probe]='WorkloadDown*|*: readinessProbe.tcpSocket.port 8080 → 8081'
    [cpu]='RolloutStalled*Insufficient cpu*|*: resources.requests.cpu set to 999'
    [selector]='WorkloadDown*|*: nodeSelector.disk set to fast'
    [value]='WorkloadDown*|*: configmap settings: data.mode fast → slow'
    [key]='WorkloadDown*|*: configmap settings: data.mode removed'
    [map]='WorkloadDown*|*: configmap settings deleted'
    [secret]='WorkloadDown*|*: secret login: data.password changed'
    [claim]='WorkloadDown*|kubectl*: persistentvolumeclaim data deleted'
    [quota]='WorkloadDown*cannot create a pod*|*: resourcequota none created'
    [push]='WorkloadDown*|user builder: image docker.io/library/shop:1: digest sha256:* → sha256:*'
    [service]='Workload*|*: service backend: ports *'
    [policy]='Workload*|*: networkpolicy closed created'
)

break_tag() { here set image deployment/web main=absent:1; }

set_up_helm() {
    mkdir -p chart/templates
    echo '{apiVersion: v2, name: shop, version: 1.0.0}' >chart/Chart.yaml
    application StatefulSet "$ORDERED, revisionHistoryLimit: {{ .Values.kept }} " '{{ .Values.image }}' >chart/templates/all.yaml
    release install busybox:1.36 5
}
release() { helm "$1" shop chart -n helm --set "image=$2,kept=$3" >/dev/null; }
break_helm() {
    release upgrade busybox:1.36 6
    release upgrade absent:2 6
    release upgrade absent:2 7
}

set_up_command() { deploy Deployment 'strategy: {type: RollingUpdate}'; }
break_command() { container 'command: ["false"]'; }

break_variable() { here set env deployment/web COLOUR=blue; }
break_probe() { container 'readinessProbe: {tcpSocket: {port: 8081}}'; }

set_up_cpu() { deploy Deployment 'progressDeadlineSeconds: 20'; }
break_cpu() { container 'resources: {requests: {cpu: 999}}'; }

break_selector() { here patch deployment/web -p 'spec: {template: {spec: {nodeSelector: {disk: fast}}}}'; }
break_value() { here patch configmap/settings -p 'data: {mode: slow}' && restart; }
break_key() { here patch configmap/settings -p 'data: {mode: null}' && restart; }
break_map() { here delete configmap/settings && restart; }
break_secret() { here patch secret/login -p 'stringData: {password: hunter2}' && restart; }

set_up_claim() {
    apply v1 PersistentVolumeClaim 'data, namespace: claim' 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}'
    deploy Deployment "$RECREATE" '' '' 'persistentVolumeClaim: {claimName: data}'
}
break_claim() {
    here exec deployment/web -- sh -c 'echo orders >/data/table'
    here delete --wait=false pvc/data
    restart
}

break_quota() {
    here create quota none --hard pods=0
    shows 0 kubectl -n quota get quota none -o 'jsonpath={.status.hard.pods}'
    restart
}

push() { kontiki image push -n push --name shop:1 "$1" >/dev/null 2>&1; }
set_up_push() { push "$CACHE/images/busybox.tar" && deploy Deployment "$RECREATE" shop:1; }
break_push() {
    mkdir hollow && echo text >hollow/file
    python3 "$REPOSITORY/examples/images/mkimage.py" hollow.tar shop:1 hollow --level 0 >/dev/null
    kontiki kubeconfig create builder --role edit --namespace push >builder.yaml 2>/dev/null
    here create rolebinding pushing --clusterrole cluster-admin --user builder
    KUBECONFIG=builder.yaml push hollow.tar && restart
}

set_up_service() { with_backend; }
break_service() { here patch service/backend -p 'spec: {ports: [{port: 80, targetPort: 81}]}'; }

set_up_policy() { with_backend; }
break_policy() {
    apply networking.k8s.io/v1 NetworkPolicy 'closed, namespace: policy' 'spec: {podSelector: {}, policyTypes: [Egress]}'
}

# harmless NUMBER: changes the workload, its ConfigMap, its Secret and its network.
harmless() {
    here label --overwrite deployments,statefulsets --all "round=$1"
    here patch configmap/settings -p "data: {note-$1: text}" 2>/dev/null || [ "$name" = map ]
    here patch secret/login -p "stringData: {note-$1: text}"
    apply networking.k8s.io/v1 NetworkPolicy "open-$1, namespace: $name" 'spec: {podSelector: {matchLabels: {app: web}}, ingress: [{}]}'
    [ "$name" = helm ] || here patch deployment/web -p "spec: {revisionHistoryLimit: 1$1}"
}

# The workloads that have exactly one pod, which is ready.
working() {
    kubectl get deployments,statefulsets -A --field-selector metadata.name=web --no-headers \
        -o custom-columns=:status.replicas,:status.updatedReplicas,:status.readyReplicas | grep -c '^ *1 *1 *1$'
}
# incident NAMESPACE: prints what the status says about the application there.
incident() { { kontiki status "${@:2}" 2>/dev/null || true; } | awk -v RS= "/^[a-z]* [A-Za-z]*: [a-z]* $1\/web /"; }
# summary NAMESPACE: prints the finding, the first change and the next step of an incident.
summary() { incident "$1" | sed -n '1p; 0,/^  changed/s/^  changed  [0-9]*[sm] ago by //p; s/^  next  *//p' | paste -sd '|'; }

shows '*default*' kubectl get serviceaccounts
encrypt_all
kontiki config set deleted-volumes-age=30m >/dev/null
for name in "${!expected[@]}" rollback; do
    kubectl create namespace "$name" >/dev/null
    shows '*default*' kubectl -n "$name" get serviceaccounts
    case $name in
        rollback) deploy StatefulSet "$ORDERED" ;;
        *) if declare -F "set_up_$name" >/dev/null; then "set_up_$name"; else deploy Deployment "$RECREATE"; fi ;;
    esac
done
all=$((${#expected[@]} + 1))
shows "$all" working
shows 'Cluster       healthy' eval 'kontiki status | sed -n 1p'

# A StatefulSet keeps its broken pod after a rollback.
name=rollback
here set image statefulset/web main=absent:3
shows 'Cluster       healthy, but statefulset rollback/web has no ready pod' eval 'ends 0 kontiki status | sed -n 1p'
shows '*ImagePull*' kubectl -n rollback get pod web-0
here rollout undo statefulset/web 2>/dev/null

for name in "${!expected[@]}"; do
    harmless 1
    "break_$name"
    harmless 2
done
# These have a further harmless rollout after the bad one.
for name in tag command selector; do here set env deployment/web NOTE=text; done

declare -A repair
for name in "${!expected[@]}"; do
    shows "*${expected[$name]}|@(kontiki|helm|kubectl delete|push the earlier image) *" summary "$name"
    repair[$name]=$(summary "$name" | sed 's/.*|//')
done
shows '*WorkloadDown*keeps an earlier template*|kubectl delete pod -n rollback web-0 *' summary rollback
repair[rollback]=$(summary rollback | sed 's/.*|//')
shows '*has missed the deadline of its rollout*' summary cpu
shows 'helm rollback shop 2 -n helm*&& kubectl delete pod -n helm web-0 *' echo "${repair[helm]}"
shows '*DeletedDataExpiring: the claim claim/data was deleted*next  *kontiki undelete persistentvolumeclaim/data*' ends 3 kontiki status
ends 3 kontiki status

# No reader gets the value of a Secret, and a reader gets only the changes of what it may read.
json=$(ends 3 kontiki status -o json; ends 3 admin status -o json)
[[ $json != *hunter2* && $json != *aHVudGVyMg* && $json != *c2VzYW1l* && $json != *'"repair"'* ]]
shows '*next     kontiki revert secrets/login -n secret*' ends 3 admin status
kubectl create clusterrole status --verb get --non-resource-url /kontiki/v1/status >/dev/null
kubectl create clusterrolebinding status --clusterrole status --user watcher >/dev/null
for name in value secret; do here create rolebinding watcher --clusterrole view --user watcher; done
watched() {
    kubectl get --raw /kontiki/v1/status --as watcher | python3 -c 'import json, sys
for one in json.load(sys.stdin)["findings"]:
    if one["subject"] == f"deployment/{sys.argv[1]}/web": print(one["fix"], "|", *(change["resource"] for change in one.get("changes", [])))' "$1"
}
shows 'kontiki revert configmaps/settings *| configmaps*' watched value
shows 'kubectl -n secret @(logs|describe) *|!(*secrets*)' watched secret
shows 'kubectl -n tag describe *|' watched tag

# Advice that has been followed is not repeated: only its second command is left. The cluster does not keep a replaced image.
push "$CACHE/images/busybox.tar"
shows '*|kubectl delete pod -n push *' summary push
repair[push]=$(summary push | sed 's/.*|//')
eval "${repair[secret]%% && *}" >/dev/null
shows "*|${repair[secret]#* && }" summary secret
repair[secret]=${repair[secret]#* && }

for name in "${!repair[@]}"; do
    echo "$name: ${repair[$name]}"
    eval "${repair[$name]}" >/dev/null
done
shows "$all" working
shows 'orders' kubectl -n claim exec deployment/web -- cat /data/table
shows 'Cluster       healthy' eval 'ends 0 kontiki status | sed -n 1p'
shows '!(*@(Workload|Rollout|DeletedData)*)' kontiki status

# A request on a claim fails until it is withdrawn.
name=claim
here patch pvc/data -p 'spec: {resources: {requests: {storage: 900Ti}}}'
shows '*ClaimRequestFailed: persistentvolumeclaim claim/data has not got the size 900Ti*' ends 3 kontiki status
here patch pvc/data -p 'spec: {resources: {requests: {storage: 16Mi}}}'
shows '!(*ClaimRequestFailed*|exit code*)' ends 0 kontiki status
kontiki volume move -n claim data --to absent >/dev/null 2>&1 || true
shows '*VolumeOperationFailed: the operation move has failed for the claim claim/data*' kontiki status
