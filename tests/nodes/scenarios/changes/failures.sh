#!/bin/bash
# Ordinary failures of applications. Their kinds are those of k8sgpt's analyzers and kube-prometheus's alerts.
#
# A failure NAME has the function break_NAME. These functions replace the defaults of changes.sh: set_up_NAME, worsen_NAME for the
# second bad change, scale_NAME, replace_NAME, works_NAME, and follow_NAME for advice that is no command.
# shellcheck source=tests/nodes/scenarios/changes/application.sh
. "$HERE/changes/application.sh"

failures=()
declare -A subjects expected

# failure NAME KIND PATTERN: the pattern is that of `FINDING|FIRST CHANGE|ADVICE`, for the object `web` of this kind.
# shellcheck disable=SC2034
failure() {
    failures+=("$1")
    subjects[$1]=$2/$1/web
    expected[$1]=$3
}
REVERT='kontiki revert *'

pod_spec() { here patch "${subjects[$name]%%/*}/web" -p "spec: {template: {spec: {$1}}}"; }
container() { pod_spec "containers: [{name: main, $1}]"; }
image() { container "image: '$1'"; }
restart() { here rollout restart deployment/web; }
rolling() { deploy Deployment "$ROLLING"; }
quota() {
    here create quota team --hard "pods=$1"
    shows "$1" kubectl -n "$name" get quota team -o 'jsonpath={.status.hard.pods}'
}

# A StatefulSet keeps its broken pod after a rollback. This one comes first, while the cluster is healthy.

failure rollback statefulset 'WorkloadDown*keeps an earlier template*|*|kubectl delete pod -n rollback web-0 *'
set_up_rollback() { deploy StatefulSet "$ORDERED"; }
break_rollback() {
    image absent:3
    shows 'Cluster       healthy, but statefulset rollback/web has no ready pod' eval 'ends 0 kontiki status | sed -n 1p'
    shows '*ImagePull*' kubectl -n rollback get pod web-0
    here rollout undo statefulset/web 2>/dev/null
}
worsen_rollback() { :; }
# That would be the repair.
replace_rollback() { :; }

# The image

failure tag deployment "WorkloadDown*the image absent:1*|kubectl-set*: image busybox:1.36 → absent:1|$REVERT"
break_tag() { here set image deployment/web main=absent:1; }

failure stalled deployment "RolloutStalled*the image absent:4*|*: image busybox:1.36 → absent:4|$REVERT"
set_up_stalled() { rolling; }
break_stalled() { image absent:4; }
worsen_stalled() { image absent:5; }

failure misspelt deployment "WorkloadDown*is not valid*|*: image busybox:1.36 → Busybox:1.36|$REVERT"
break_misspelt() { image Busybox:1.36; }

failure daemons daemonset "*the image absent:6*|*: image busybox:1.36 → absent:6|$REVERT"
set_up_daemons() { deploy DaemonSet 'minReadySeconds: 0'; }
break_daemons() { image absent:6; }
scale_daemons() { :; }

failure push deployment 'WorkloadDown*|user builder: image docker.io/library/shop:1: digest sha256:* → sha256:*|push the earlier image *'
push() { kontiki image push -n push --name shop:1 "$1" >/dev/null 2>&1; }
set_up_push() { push "$CACHE/images/busybox.tar" && IMAGE=shop:1 deploy Deployment "$RECREATE"; }
break_push() {
    mkdir hollow && echo text >hollow/file
    python3 "$REPOSITORY/examples/images/mkimage.py" hollow.tar shop:1 hollow --level 0 >/dev/null
    kontiki kubeconfig create builder --role edit --namespace push >builder.yaml 2>/dev/null
    here create rolebinding pushing --clusterrole cluster-admin --user builder
    KUBECONFIG=builder.yaml push hollow.tar && restart
}
worsen_push() { :; }
# The cluster does not keep a replaced image.
follow_push() { push "$CACHE/images/busybox.tar" && follow '*|kubectl delete pod -n push *'; }

# The program

failure command deployment "RolloutStalled*exit code 1*|*: command *→ ?\"false\"?|$REVERT"
set_up_command() { rolling; }
break_command() { container 'command: ["false"]'; }

failure executable deployment "WorkloadDown*|*: command *→ ?\"/absent\"?|$REVERT"
break_executable() { container 'command: [/absent]'; }

# Its pod is ready after each start.
failure flapping deployment "WorkloadDown*exit code 7*|*: command *|$REVERT"
set_up_flapping() { rolling; }
break_flapping() { container 'command: [sh, -c, "sleep 4; exit 7"], readinessProbe: null'; }

failure variable deployment "WorkloadDown*exit code 1*|*: env?COLOUR?.value red → blue|$REVERT"
break_variable() { here set env deployment/web COLOUR=blue; }

failure database statefulset "WorkloadDown*exit code 1*|*: env?COLOUR?.value red → blue|$REVERT && kubectl delete pod *"
set_up_database() { deploy StatefulSet "$ORDERED"; }
break_database() { here set env statefulset/web COLOUR=blue; }

failure migration deployment "RolloutStalled*container migrate*|*: initContainers?migrate?*|$REVERT"
set_up_migration() { rolling; }
break_migration() { pod_spec 'initContainers: [{name: migrate, image: "busybox:1.36", command: ["false"]}]'; }

failure memory deployment "WorkloadDown*OOMKilled*|*: resources.limits.memory set to 16Mi|$REVERT"
set_up_memory() { PROGRAM="dd if=/dev/zero of=/dev/null bs=32M count=1 || exit 1; $PROGRAM" deploy Deployment "$RECREATE"; }
break_memory() { container 'resources: {limits: {memory: 16Mi}}'; }

failure root deployment "WorkloadDown*runAsNonRoot*|*: securityContext.runAsNonRoot set to true|$REVERT"
break_root() { container 'securityContext: {runAsNonRoot: true}'; }

# Probes

failure probe deployment "WorkloadDown*|*: readinessProbe.tcpSocket.port 8080 → 8081|$REVERT"
break_probe() { container 'readinessProbe: {tcpSocket: {port: 8081}}'; }
worsen_probe() { image absent:7; }

failure liveness deployment "WorkloadDown*|*: livenessProbe*|$REVERT"
break_liveness() { container 'livenessProbe: {tcpSocket: {port: 8081}, periodSeconds: 2, terminationGracePeriodSeconds: 1}'; }

failure startup deployment "RolloutStalled*Startup probe failed*|*: startupProbe*|$REVERT"
set_up_startup() { rolling; }
break_startup() { container 'startupProbe: {tcpSocket: {port: 8081}, periodSeconds: 2, terminationGracePeriodSeconds: 1}'; }

# Settings

failure value deployment "WorkloadDown*|*: configmap settings: data.mode fast → slow|$REVERT"
break_value() { here patch configmap/settings -p 'data: {mode: slow}' && restart; }
worsen_value() { here patch configmap/settings -p 'data: {mode: slower}'; }

failure key deployment "WorkloadDown*|*: configmap settings: data.mode removed|$REVERT"
break_key() { here patch configmap/settings -p 'data: {mode: null}' && restart; }
worsen_key() { here patch configmap/settings -p 'data: {mode: slow}'; }

failure map deployment 'WorkloadDown*|*: configmap settings deleted|kontiki undelete *'
break_map() { here delete configmap/settings && restart; }

failure secret deployment "WorkloadDown*|*: secret login: data.password changed|$REVERT"
break_secret() { here patch secret/login -p 'stringData: {password: hunter2}' && restart; }
worsen_secret() { here patch secret/login -p 'stringData: {password: hunter3}'; }
# Advice that has been followed is not repeated: only its second command is left.
follow_secret() { eval "${1%% && *}" >/dev/null && follow "*|${1#* && }"; }

failure unmounted deployment 'WorkloadDown*"login" not found*|*: secret login deleted|kontiki undelete *'
break_unmounted() { here delete secret/login && restart; }

failure reference deployment "WorkloadDown*|*: env?MODE?.valueFrom.configMapKeyRef.key mode → mood|$REVERT"
break_reference() { container 'env: [{name: MODE, valueFrom: {configMapKeyRef: {key: mood}}}]'; }

failure volume deployment "RolloutStalled*\"logon\" not found*|*: volumes?secret?.secret.secretName login → logon|$REVERT"
set_up_volume() { rolling; }
break_volume() { pod_spec 'volumes: [{name: secret, secret: {secretName: logon}}]'; }

# Only the further pod reads the new value.
failure dormant deployment "ReplicasMissing*exit code 1*|*: configmap settings: data.mode fast → slow|$REVERT"
break_dormant() { here patch configmap/settings -p 'data: {mode: slow}' && here scale deployment/web --replicas 2; }
worsen_dormant() { worsen_value; }

# Claims

failure claim deployment 'WorkloadDown*|kubectl*: persistentvolumeclaim data deleted|kontiki undelete *'
set_up_claim() {
    apply v1 PersistentVolumeClaim 'data, namespace: claim' 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}'
    VOLUME='persistentVolumeClaim: {claimName: data}' deploy Deployment "$RECREATE"
}
break_claim() {
    here exec deployment/web -- sh -c 'echo orders >/data/table'
    here delete --wait=false pvc/data
    restart
}

failure unclaimed deployment "WorkloadDown*\"date\" not found*|*: volumes?data?.persistentVolumeClaim.claimName set to date*|$REVERT"
break_unclaimed() { pod_spec 'volumes: [{name: data, emptyDir: null, persistentVolumeClaim: {claimName: date}}]'; }

# Scheduling

failure cpu deployment "RolloutStalled*missed the deadline*Insufficient cpu*|*: resources.requests.cpu set to 999|$REVERT"
set_up_cpu() { deploy Deployment 'progressDeadlineSeconds: 20'; }
break_cpu() { container 'resources: {requests: {cpu: 999}}'; }

failure selector deployment "WorkloadDown*affinity/selector*|*: nodeSelector.disk set to fast|$REVERT"
break_selector() { pod_spec 'nodeSelector: {disk: fast}'; }

failure spread deployment "ReplicasMissing*anti-affinity*|*: replicas 1 → 4|$REVERT"
set_up_spread() {
    OF_POD='affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
        {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}]}}' deploy Deployment "$RECREATE"
}
break_spread() { here scale deployment/web --replicas 4; }
scale_spread() { :; }
worsen_spread() { here scale deployment/web --replicas 5; }

failure cordon node 'NodeCordoned*|kubectl*: node server-2: unschedulable set to true|kubectl uncordon server-2'
subjects[cordon]=node/server-2
break_cordon() { kubectl cordon server-2 >/dev/null; }

# Admission

failure quota deployment 'WorkloadDown*cannot create a pod*|*: resourcequota team created|kubectl delete *'
break_quota() { quota 0 && restart; }

# The quota is older than the change, which is harmless.
failure surge deployment 'RolloutStalled*exceeded quota*|*|kubectl patch deployment/web *maxSurge*'
set_up_surge() { quota 1 && rolling; }
break_surge() { here set env deployment/web NOTE=text; }
scale_surge() { :; }
worsen_surge() { here set env deployment/web NOTE=more; }

failure growth deployment "ReplicasMissing*exceeded quota*|*: replicas 1 → 3|$REVERT"
set_up_growth() { quota 2 && rolling; }
break_growth() { here scale deployment/web --replicas 3; }
scale_growth() { :; }
worsen_growth() { here scale deployment/web --replicas 4; }

failure limits deployment 'WorkloadDown*maximum memory*|*: limitrange small created|kubectl delete *'
set_up_limits() { OF_CONTAINER='resources: {limits: {memory: 64Mi}}' deploy Deployment "$RECREATE"; }
break_limits() { apply v1 LimitRange 'small, namespace: limits' 'spec: {limits: [{type: Container, max: {memory: 32Mi}}]}' && restart; }

failure security deployment "WorkloadDown*violates PodSecurity*|*: namespace security: *set to restricted|$REVERT"
break_security() {
    kubectl label namespace security pod-security.kubernetes.io/enforce=restricted >/dev/null 2>&1
    here set env deployment/web NOTE=text
}

failure account deployment "RolloutStalled*\"robot\" not found*|*: serviceAccount*robot*|$REVERT"
set_up_account() { rolling; }
break_account() { pod_spec 'serviceAccountName: robot'; }

failure dismissed deployment 'WorkloadDown*"robot" not found*|*: serviceaccount robot deleted|kontiki undelete *'
set_up_dismissed() { here create serviceaccount robot && OF_POD='serviceAccountName: robot' deploy Deployment "$RECREATE"; }
break_dismissed() { here delete serviceaccount robot && restart; }

failure priority deployment "RolloutStalled*PriorityClass*|*: priorityClassName set to urgent|$REVERT"
set_up_priority() { rolling; }
break_priority() { pod_spec 'priorityClassName: urgent'; }

# What the application calls

# The application is ready while it reaches a Service.
with_backend() {
    here run backend --image busybox:1.36 --port 80 --expose -- httpd -f
    PROBE='exec: {command: [nc, -w2, backend, "80", -e, "true"]}' deploy Deployment "$RECREATE"
}

failure service deployment "WorkloadDown*|*: service backend: ports *|$REVERT"
set_up_service() { with_backend; }
break_service() { here patch service/backend -p 'spec: {ports: [{port: 80, targetPort: 81}]}'; }
worsen_service() { here patch service/backend -p 'spec: {ports: [{port: 80, targetPort: 82}]}'; }

failure policy deployment 'WorkloadDown*|*: networkpolicy closed created|kubectl delete *'
set_up_policy() { with_backend; }
break_policy() {
    apply networking.k8s.io/v1 NetworkPolicy 'closed, namespace: policy' 'spec: {podSelector: {}, policyTypes: [Egress]}'
}

# The way from an Ingress to the pods, which stay ready

failure unselected service "ServiceDown*selector app=wep*|*: service web: selector.app web → wep|$REVERT"
break_unselected() { here patch service/web -p 'spec: {selector: {app: wep}}'; }
worsen_unselected() { here patch service/web -p 'spec: {selector: {app: www}}'; }

failure target service "ServiceDown*targetPort 8081*|*: service web: ports *|$REVERT"
break_target() { here patch service/web -p 'spec: {ports: [{port: 80, targetPort: 8081}]}'; }
worsen_target() { here patch service/web -p 'spec: {ports: [{port: 80, targetPort: 80}]}'; }

failure renamed service "ServiceDown*targetPort http*|*: deployment web: ports*|$REVERT"
break_renamed() { rename_port www; }
worsen_renamed() { rename_port html; }
rename_port() { here patch deployment/web --type json -p "[{op: replace, path: /spec/template/spec/containers/0/ports/0/name, value: $1}]"; }

failure removed service 'ServiceDown*matches no pod*|*: deployment web deleted|kontiki undelete *'
break_removed() { here delete deployment/web; }
scale_removed() { :; }

failure unserved ingress 'BackendLost*does not exist*|*: service web deleted|kontiki undelete *'
break_unserved() { here delete service/web; }

failure port ingress "BackendLost*the port 80*|*: service web: ports *|$REVERT"
break_port() { change_port 81; }
worsen_port() { change_port 82; }
change_port() { here patch service/web --type json -p "[{op: replace, path: /spec/ports/0/port, value: $1}]"; }

failure backend ingress "BackendLost*the Service wep*|*: ingress web: rules *|$REVERT"
break_backend() { change_backend wep; }
worsen_backend() { change_backend www; }
change_backend() { here patch ingress/web --type json -p "[{op: replace, path: /spec/rules/0/http/paths/0/backend/service/name, value: $1}]"; }

failure class ingress "IngressNoLongerServed*|*: ingress web: ingressClassName kontiki → absent|$REVERT"
break_class() { here patch ingress/web -p 'spec: {ingressClassName: absent}'; }
worsen_class() { here patch ingress/web -p 'spec: {ingressClassName: other}'; }

failure certificate ingress 'ServedCertificateUnusable*does not exist*|*: secret tls deleted|kontiki undelete *'
set_up_certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out crt -days 90 \
        -subj /CN=a -addext subjectAltName=DNS:certificate.example 2>/dev/null
    here create secret tls tls --cert crt --key key
    rolling && publish ,tls=tls
}
break_certificate() { here delete secret/tls; }
works_certificate() { fetch --cacert crt --connect-to ::172.30.0.1: https://certificate.example/password; }

# CronJobs

job_container() { here patch cronjob/web -p "spec: {jobTemplate: {spec: {template: {spec: {containers: [{name: main, $1}]}}}}}"; }

failure dump cronjob "CronJobFailing*exit code 1*|*: env?COLOUR?.value red → blue|$REVERT"
break_dump() { job_container 'env: [{name: COLOUR, value: blue}]'; }
worsen_dump() { job_container 'env: [{name: COLOUR, value: green}]'; }

failure report cronjob "CronJobFailing*the image absent:8*|*: image busybox:1.36 → absent:8|$REVERT && kubectl delete job *"
break_report() { job_container 'image: "absent:8"'; }
worsen_report() { job_container 'image: "absent:9"'; }

failure cleanup cronjob "CronJobFailing*exit code 1*|*: secret login: data.password changed|$REVERT"
break_cleanup() { here patch secret/login -p 'stringData: {password: hunter2}'; }
worsen_cleanup() { worsen_secret; }

# Autoscalers

failure autoscaler horizontalpodautoscaler "AutoscalerFailing*wep*|*: horizontalpodautoscaler web: scaleTargetRef.name web → wep|$REVERT"
set_up_autoscaler() {
    OF_CONTAINER='resources: {requests: {memory: 64Mi}}' rolling
    apply autoscaling/v2 HorizontalPodAutoscaler 'web, namespace: autoscaler' 'spec: {maxReplicas: 2,
        scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web},
        metrics: [{type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 80}}}]}'
}
break_autoscaler() { here patch hpa/web -p 'spec: {scaleTargetRef: {name: wep}}'; }
worsen_autoscaler() { here patch hpa/web -p 'spec: {scaleTargetRef: {name: www}}'; }

# Programs that manage the objects

failure helm statefulset \
    'WorkloadDown*|helm (user *): image busybox:1.36 → absent:2|helm rollback shop 2 -n helm*&& kubectl delete pod -n helm web-0 *'
set_up_helm() { chart StatefulSet "$ORDERED" && release install busybox:1.36 5; }
break_helm() {
    release upgrade busybox:1.36 6
    release upgrade absent:2 6
    release upgrade absent:2 7
}
worsen_helm() { release upgrade absent:22 7; }

# Helm is killed while it waits for a hook.
failure pending release 'HelmReleaseStuck*pending-upgrade*||helm rollback shop 1 -n pending'
subjects[pending]=release/pending/shop
set_up_pending() {
    chart Deployment "$ROLLING"
    release install busybox:1.36 5
    echo '{apiVersion: batch/v1, kind: Job, metadata: {name: migrate, annotations: {helm.sh/hook: pre-upgrade}},
        spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: main, image: "busybox:1.36", command: ["true"]}]}}}}' |
        sed '1i---' >charts/pending/templates/hook.yaml
}
break_pending() {
    "$CACHE/clients/helm-4" upgrade shop charts/pending -n pending --set image=busybox:1.36,kept=6 >/dev/null &
    shows '*migrate*' kubectl -n pending get jobs
    kill -KILL $!
    wait $! 2>/dev/null || true
    here patch job/migrate -p 'spec: {suspend: false}'
}
works_pending() { release upgrade busybox:1.36 7 --no-hooks && answer; }

failure manifest deployment 'WorkloadDown*|*: image busybox:1.36 → absent:10|undo the change in the file shop.yaml *'
manifest() {
    mkdir -p server-0/server/manifests
    IMAGE=$1 workload Deployment "$RECREATE" >shop.yaml
    mv shop.yaml server-0/server/manifests/
    shows "$1" kubectl -n manifest get deployment/web -o 'jsonpath={.spec.template.spec.containers[0].image}'
}
set_up_manifest() { deploy Deployment "$RECREATE" && manifest busybox:1.36 && shows '*1 of 1 applied*' kontiki status; }
break_manifest() { manifest absent:10; }
worsen_manifest() { manifest absent:11; }
follow_manifest() { manifest busybox:1.36; }

# synchronize FIELD-MANAGER METADATA IMAGE: writes as Argo CD and Flux do.
synchronize() { IMAGE=$3 application Deployment "$RECREATE" "$2" | here apply --server-side --field-manager "$1" -f -; }

failure argo deployment 'WorkloadDown*|argocd-controller*: image busybox:1.36 → absent:12|undo the change in *Argo CD application shop*'
argo() { synchronize argocd-controller 'annotations: {argocd.argoproj.io/tracking-id: "shop:apps/Deployment:argo/web"}' "$1"; }
set_up_argo() { argo busybox:1.36; }
break_argo() { argo absent:12; }
worsen_argo() { argo absent:13; }
follow_argo() { argo busybox:1.36; }

failure flux deployment 'WorkloadDown*|kustomize-controller*: image busybox:1.36 → absent:14|undo the change in *Flux Kustomization flux-system/apps*'
flux() { synchronize kustomize-controller 'labels: {kustomize.toolkit.fluxcd.io/name: apps, kustomize.toolkit.fluxcd.io/namespace: flux-system}' "$1"; }
set_up_flux() { flux busybox:1.36; }
break_flux() { flux absent:14; }
worsen_flux() { flux absent:15; }
follow_flux() { flux busybox:1.36; }
