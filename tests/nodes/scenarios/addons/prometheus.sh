#!/bin/bash
# Prometheus finds and scrapes all servers and nodes. The rules of kube-prometheus-stack and Kontiki's own have data, except as
# prometheus-empty.txt lists, and raise no false alert. A crash loop, a full volume, an eviction and a dead aggregated API raise
# theirs. It takes any number of servers and agents; three servers show that the followers raise no false alert.
#
# The folder PROJECTS has charts/kube-prometheus-stack with its dependencies, bin/prometheus-operator,
# bin/prometheus-config-reloader and bin/kube-state-metrics. Without it, the programs run from prometheus-packaged.yaml, with
# Kontiki's rules. Prometheus, Alertmanager and node-exporter are those of Debian 13, unpacked in CACHE/prometheus.

SERVERS=$(find . -maxdepth 1 -name 'server-*' | wc -l)
NODES=$(kubectl get nodes -o name | wc -l)

# What the rules of kube-prometheus-stack read from Kontiki, with the labels by which they select.
NEEDED=(
    'aggregator_unavailable_apiservice{job="apiserver",name="v1.apps"}'
    'apiserver_client_certificate_expiration_seconds_bucket{job="apiserver"}'
    'apiserver_request_sli_duration_seconds_bucket{job="apiserver",verb="'{'GET",scope="resource",le="1','POST",le="1'}'"}'
    'apiserver_request_sli_duration_seconds_bucket{job="apiserver",verb="LIST",scope="'{'namespace",le="5','cluster",le="30'}'"}'
    {apiserver_request_total,rest_client_requests_total}'{job="apiserver",code="200"}'
    'apiserver_request_terminations_total{job="apiserver"}'
    'kubernetes_build_info{git_version=~"v1.36.*",job="'{apiserver,kubelet}'"}'
    scheduler_{scheduling_attempt,scheduling_algorithm,pod_scheduling_sli}'_duration_seconds_bucket{job="kube-scheduler"}'
    'workqueue_depth{job="kube-controller-manager"}'
    kubelet_{node_name,running_pods,evictions,certificate_manager_server_ttl_seconds}
    kubelet_{pleg_relist,pod_worker}_duration_seconds_bucket
    kubelet_volume_stats_{{available,capacity,used}_bytes,inodes{,_free,_used}}'{persistentvolumeclaim="data"}'
    container_cpu_{usage_seconds,cfs_periods,cfs_throttled_periods}_total'{image!="",pod="writer"}'
    container_memory_{cache,rss,working_set_bytes}'{image!="",pod="writer"}'
    'prober_probe_total{namespace="monitoring",result="successful"}'
    'node_cpu_seconds_total{job="node-exporter"}'
)

# Alerts that are always on, that of a cluster without backups, and those for the load, the clock and the disk of this machine.
TRUE_ALERTS='Watchdog|InfoInhibitor|KontikiBackupTooOld'
TRUE_ALERTS+='|Node(CPUHighUsage|SystemSaturation|DiskIOSaturation|Memory[A-Za-z]+|Clock[A-Za-z]+)|KontikiFsyncSlow|KubeAPIErrorBudgetBurn'

ask() { python3 -B "$HERE/addons/prometheus.py" "$@"; }
# only PATTERN COMMAND…, except PATTERN COMMAND…: filter the lines of a command by their first word.
only() { "${@:2}" | sed -En "/^($1)( |\$)/p"; }
except() { "${@:2}" | sed -E "/^($1)( |\$)/d"; }

install_packaged() {
    kubectl create configmap kontiki-alerts -n monitoring --from-file exported/kontiki-alerts.yaml >/dev/null
    kubectl apply -n monitoring -f "$HERE/addons/prometheus-packaged.yaml" >/dev/null
}

install_chart() {
    local part chart=(stack "$PROJECTS/charts/kube-prometheus-stack" -n monitoring --values test.yaml
        --values "$REPOSITORY/examples/monitoring/kube-prometheus-stack.yaml")
    # This replaces the chart's Jobs that make the certificate of the webhook, whose program the test does not have.
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=operator \
        -addext 'subjectAltName=DNS:stack-operator,DNS:stack-operator.monitoring.svc' 2>/dev/null
    kubectl create secret generic stack-admission -n monitoring --from-file=ca=cert,cert,key >/dev/null
    cat >test.yaml <<END
fullnameOverride: stack
grafana: {enabled: false}
prometheusOperator:
  admissionWebhooks: {patch: {enabled: false}, failurePolicy: Ignore, caBundle: $(base64 -w0 cert)}
  livenessProbe: {timeoutSeconds: 10}
prometheus:
  prometheusSpec:
    image: {tag: v2.53.3}
    scrapeInterval: 15s
    evaluationInterval: 15s
    storageSpec: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 500Mi}}}}}
alertmanager: {alertmanagerSpec: {image: {tag: v0.28.1}}}
prometheus-node-exporter: {image: {tag: v1.9.0, distroless: false}, livenessProbe: {timeoutSeconds: 10}}
additionalPrometheusRulesMap:
  kontiki:
$(sed 's/^/    /' exported/kontiki-alerts.yaml)
END
    helm template "${chart[@]}" >chart.yaml
    for part in prometheus-operator prometheus-config-reloader kube-state-metrics; do
        install -D "$PROJECTS/bin/$part" "$part/bin/$part"
        load_image "$(image_in chart.yaml $part)" $part --entrypoint /bin/$part
    done
    helm install "${chart[@]}" --timeout "${PATIENCE}s" >/dev/null
    # The rules of this group build on each other, and are evaluated only every three minutes.
    kubectl patch -n monitoring prometheusrule stack-kube-apiserver-availability.rules --type json \
        -p '[{op: replace, path: /spec/groups/0/interval, value: 15s}]' >/dev/null
}

# An object of each kind that the rules describe, so that their metrics exist.
create_workloads() {
    local limits='resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 1, memory: 128Mi}}'
    local template="template: {metadata: {labels: {app: web}}, spec: {containers: [{name: main, $WAITS, $limits}]}}"
    apply v1 PersistentVolumeClaim data 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Mi}}}'
    pod writer "$limits, volumeMounts: [{name: data, mountPath: /data}]" \
        'volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]'
    apply apps/v1 Deployment web "spec: {selector: {matchLabels: {app: web}}, $template}"
    apply policy/v1 PodDisruptionBudget web 'spec: {selector: {matchLabels: {app: web}}, maxUnavailable: 1}'
    apply autoscaling/v2 HorizontalPodAutoscaler web \
        'spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 3}'
    apply v1 ResourceQuota pods 'spec: {hard: {pods: 100}}'
    kubectl create job once --image busybox:1.36 -- true >/dev/null
}

wanted_targets() {
    printf "%s $SERVERS\n" apiserver kube-controller-manager kube-scheduler
    printf "%s $NODES\n" kubelet/metrics{,/cadvisor,/probes} node-exporter
    [ -z "${PROJECTS:-}" ] || printf '%s\n' 'kube-state-metrics 1' 'stack-alertmanager 2' 'stack-operator 1' 'stack-prometheus 2'
}

# unexpectedly_empty: prints how what has no data differs from the list.
unexpectedly_empty() {
    local list=$HERE/addons/prometheus-empty.txt
    ask empty >empty
    sed -n 's/^? //p' "$list" >either
    grep -vxFf either empty | diff <(grep '^[a-zA-Z]' "$list" | LC_ALL=C sort) -
}

step 'installing'
kubectl create namespace monitoring >/dev/null
"$KONTIKI" monitoring export exported >/dev/null
load_prometheus_images
if [ -n "${PROJECTS:-}" ]; then install_chart; else install_packaged; fi
create_workloads

step 'all targets are up'
shows "$(wanted_targets | LC_ALL=C sort)" ask targets

step 'the rules have data'
shows '' ask absent "${NEEDED[@]}"
shows '' ask failing
if [ -n "${PROJECTS:-}" ]; then
    shows '' unexpectedly_empty
    shows 'node_filesystem*' ask absent 'node_filesystem_device_error{mountpoint=~".*/(pods|sandboxes|volumes)/.*"}'
    # The operator's webhook answers.
    shows '*could not parse expression*' apply monitoring.coreos.com/v1 PrometheusRule broken \
        'spec: {groups: [{name: broken, rules: [{alert: Broken, expr: "up +"}]}]}'
fi

step 'no alert is false'
shows '' except "$TRUE_ALERTS" ask alerts
shows 'Watchdog*' only Watchdog ask received
shows '' except "$TRUE_ALERTS" ask received
# A slow machine may use up the error budget of the API, but failed requests may not.
shows 'apiserver_request_total*' ask absent 'apiserver_request_total{code="500",resource!="",subresource!="proxy"}'

step 'faults raise their alerts'
kubectl run crashes --image busybox:1.36 -- sh -c 'exit 42' >/dev/null
runs writer
shows '*No space left*' kubectl exec writer -- dd if=/dev/zero of=/data/all bs=64k
pod greedy 'volumeMounts: [{name: data, mountPath: /data}]' 'volumes: [{name: data, emptyDir: {sizeLimit: 100Ki}}]'
runs greedy
kubectl exec greedy -- sh -c 'seq 99999 >/data/large' || true
apply apiregistration.k8s.io/v1 APIService v1.dead.example.com 'spec: {group: dead.example.com, version: v1,
    groupPriorityMinimum: 100, versionPriority: 100, service: {namespace: default, name: dead}}'
# The chart's rules wait for 15 and 5 minutes before these two fire. Only kube-state-metrics reports a crash loop.
[ -z "${PROJECTS:-}" ] || shows '*pod=crashes *' only KubePodCrashLooping ask alerts
shows '*name=v1.dead.example.com*' only KubeAggregatedAPIDown ask alerts
shows '*eviction_signal=emptydirfs.limit*' only KubeNodeEviction ask received
shows '*persistentvolumeclaim=data?( *)' only KubePersistentVolumeFillingUp ask received
shows '' ask failing
shows 0 restarts monitoring
step 'done'
