#!/bin/bash
# The application of changes.sh and noise.sh, and the watcher of the status. The functions act in the namespace `$name`.
name=default

kontiki() { "$KONTIKI" "$@"; }
helm() { "$CACHE/clients/helm-4" "$@"; }
here() { kubectl -n "$name" "$@" >/dev/null; }

new_namespace() {
    name=$1
    kubectl create namespace "$name" >/dev/null
    shows '*default*' kubectl -n "$name" get serviceaccounts
}

# The program ends unless it has its settings.
# shellcheck disable=SC2016
CHECK='[ "$MODE$COLOUR$(cat /secret/password)" = fastredsesame ] || exit 1'
PROGRAM="$CHECK; httpd -h /secret -p 8080; exec sleep 9999"
# shellcheck disable=SC2034
RECREATE='strategy: {type: Recreate}' ROLLING='strategy: {type: RollingUpdate}' ORDERED='serviceName: web'
LISTENS='tcpSocket: {port: 8080}'

settings() {
    cat <<END
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {mode: fast}}
---
{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {password: sesame}}
END
}

# The variables IMAGE, PROBE, VOLUME, OF_POD and OF_CONTAINER change the pods.
template() {
    cat <<END
template: {metadata: {labels: {app: web}}, spec: {terminationGracePeriodSeconds: 0, automountServiceAccountToken: false,
    volumes: [{name: secret, secret: {secretName: login}}, {name: data, ${VOLUME:-emptyDir: {\}}}],
    containers: [{name: main, image: '${IMAGE:-busybox:1.36}', command: [sh, -c, '$PROGRAM'], ports: [{name: http, containerPort: 8080}],
      env: [{name: MODE, valueFrom: {configMapKeyRef: {name: settings, key: mode}}}, {name: COLOUR, value: red}],
      volumeMounts: [{name: secret, mountPath: /secret}, {name: data, mountPath: /data}],
      readinessProbe: {periodSeconds: 3, failureThreshold: 2, timeoutSeconds: 3, ${PROBE:-$LISTENS}}, ${OF_CONTAINER:-}}], ${OF_POD:-}}}
END
}

# workload KIND STRATEGY [FURTHER METADATA]
workload() {
    echo "---
{apiVersion: apps/v1, kind: $1, metadata: {name: web, namespace: $name, ${3:-}}, spec: {$2, selector: {matchLabels: {app: web}}, $(template)}}"
}

# application KIND STRATEGY [FURTHER METADATA]
application() {
    settings
    echo '---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}}'
    workload "$@"
}
deploy() { application "$@" | here apply -f -; }

# publish [FURTHER PART OF THE RULE]
publish() { here create ingress web --class kontiki --rule "$name.example/*=web:80${1:-}"; }

# schedule [FIELDS OF THE JOB]: a CronJob that runs each minute.
schedule() {
    { settings; echo "---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: web}, spec: {schedule: '* * * * *', concurrencyPolicy: Forbid,
  jobTemplate: {spec: {backoffLimit: 0, $(PROGRAM=$CHECK OF_POD='restartPolicy: Never' template), ${1:-}}}}}"; } | here apply -f -
}

# chart KIND STRATEGY: writes a chart with the values `image` and `kept`.
chart() {
    mkdir -p "charts/$name/templates"
    echo '{apiVersion: v2, name: shop, version: 1.0.0}' >"charts/$name/Chart.yaml"
    IMAGE='{{ .Values.image }}' application "$1" "$2, revisionHistoryLimit: {{ .Values.kept }} " >"charts/$name/templates/all.yaml"
}
# release VERB IMAGE KEPT [FLAG…]
release() { helm "$1" shop "charts/$name" -n "$name" --set "image=$2,kept=$3" "${@:4}" >/dev/null; }

# replace_pod 1|'$': deletes the oldest or the newest pod of the application, if it has one.
replace_pod() {
    local pod
    pod=$(kubectl -n "$name" get pods -l app=web --sort-by .metadata.creationTimestamp -o name | sed -n "$1p")
    [ -z "$pod" ] || here delete --wait=false --ignore-not-found "$pod"
}

judge() { python3 -B "$HERE/programs/diagnosis.py" "$@"; }

# watch_status PAUSE: asks the servers in turn until the script ends.
watch_status() {
    local host number
    mkdir -p views latest
    touch cases.tsv marks.tsv
    for host in server-*/kontiki.pid; do
        number=${host//[^0-9]/}
        sed -E "s,https://127.0.0.1:[0-9]+,https://172.30.0.$((number + 1)):6443," "$KUBECONFIG" >"views/$number"
    done
    nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" python3 -B "$HERE/programs/diagnosis.py" watch "$1" views/* &
}
