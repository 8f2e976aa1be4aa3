#!/bin/bash
# The OpenTelemetry collector as a DaemonSet from its chart, on a server and an agent. It ships numbered lines with the labels of
# their pods, while the log files are rotated, Kontiki restarts and the collectors are replaced. No line is lost or doubled. It
# also receives the traces of API requests.
#
# The folder PROJECTS has the chart telemetry/opentelemetry-collector and the static program telemetry/otelcol-k8s. That needs
# only the components that the chart, examples/addons/opentelemetry-collector.yaml and telemetry.yaml configure together.

HOSTS=(server-0 agent-0)
COLLECTORS=daemonset/opentelemetry-collector-agent

install_collector() {
    local chart=(opentelemetry-collector "$PROJECTS/telemetry/opentelemetry-collector" -n telemetry
        --values "$VALUES/opentelemetry-collector.yaml" --values "$HERE/addons/telemetry.yaml")
    helm template "${chart[@]}" >collector.yaml
    install -D -t collector "$PROJECTS/telemetry/otelcol-k8s"
    load_image "$(image_in collector.yaml opentelemetry-collector-k8s)" collector --user 10001:10001 --entrypoint /otelcol-k8s
    helm install "${chart[@]}" --create-namespace >/dev/null
}

ready() { kubectl rollout status --timeout "${PATIENCE}s" "$@" >/dev/null; }

# exported HOST WORD…: runs telemetry.py on what the collector of a host has exported.
exported() { on "$1" cat /var/lib/otelcol/exported.json | python3 "$HERE/addons/telemetry.py" "${@:2}"; }

# counter HOST [PATH]: prints a field of the pod that counts on a host, by default its name.
counter() { kubectl get pods -l app=counter --field-selector "spec.nodeName=$1" -o "jsonpath={.items[0]${2:-.metadata.name}}"; }

# log_of HOST: prints the path at which shippers expect the log of that pod.
log_of() { echo "/var/log/pods/default_$(counter "$1")_$(counter "$1" .metadata.uid)/main/0.log"; }

# rotations HOST LOG: prints the number of rotated files.
rotations() { on "$1" find "${2%/*}" -name '0.log.*' | wc -l; }

# rotates: waits until the log of the pod is rotated once more on each host.
rotates() {
    local host log
    for host in "${HOSTS[@]}"; do
        log=$(log_of "$host")
        shows "!($(rotations "$host" "$log"))" rotations "$host" "$log"
    done
}

# traces NAME: creates a ConfigMap in a traced request, as the manual does. The collector gets the request and its steps.
traces() {
    local trace parent=00f067aa0ba902b7 name
    trace=$(tr -d - </proc/sys/kernel/random/uuid)
    curl -sSf --unix-socket api.sock -H "traceparent: 00-$trace-$parent-01" --json "{\"metadata\": {\"name\": \"$1\"}}" \
        http://localhost/api/v1/namespaces/default/configmaps >/dev/null
    shows "*kube-apiserver: $parent > create configmaps*" exported server-0 spans "$trace"
    for name in authenticate authorize replicate answer; do
        PATIENCE=0 shows "*kube-apiserver: create configmaps > $name*" exported server-0 spans "$trace"
    done
}

step 'the hosts rotate small logs, and the server sends traces to the collector on its host'
export KONTIKI_TRACING_ENDPOINT=http://localhost:4318
configure 'containerLogMaxSize: 8Ki, containerLogMaxFiles: 1000'
cluster restart agent-0
install_collector
ready -n telemetry $COLLECTORS

step 'a request is traced'
kubectl proxy --unix-socket api.sock >/dev/null 2>&1 &
eventually test -S api.sock
traces first

step 'a pod on each node counts, and its log is rotated'
# shellcheck disable=SC2016
apply apps/v1 DaemonSet counter 'spec: {selector: {matchLabels: {app: counter}}, template: {
    metadata: {labels: {app: counter, team: shop}}, spec: {terminationGracePeriodSeconds: 0, containers: [{name: main,
      image: "busybox:1.36", command: [sh, -c, "until [ -e /stop ]; do echo $((count += 1)); [ $((count % 20)) != 0 ] || sleep 1; done;
        echo $count >/count; sleep 9999"]}]}}}'
ready daemonset/counter
rotates

step 'the links for other shippers lead to the current files'
for host in "${HOSTS[@]}"; do
    container=$(counter "$host" '.status.containerStatuses[0].containerID')
    shows "$(log_of "$host")" on "$host" readlink -e "/var/log/containers/$(counter "$host")_default_main-${container#*//}.log"
done

step 'Kontiki restarts on all hosts, and rotates the logs again'
for host in "${HOSTS[@]}"; do crash "$host"; done
rotates
traces second

step 'the collectors know the labels of a new pod'
apply v1 Pod 'late, labels: {team: warehouse}' "spec: {nodeName: agent-0, terminationGracePeriodSeconds: 0,
    containers: [{name: main, image: 'busybox:1.36', command: [sh, -c, 'while sleep 1; do echo here; done']}]}"
shows '*warehouse here' exported agent-0 lines late team
remove pod late
PATIENCE=0 shows '0' restarts telemetry

step 'new collectors continue where the old ones have stopped, although the logs were rotated in between'
kubectl -n telemetry patch $COLLECTORS -p 'spec: {template: {spec: {nodeSelector: {absent: "true"}}}}' >/dev/null
shows '' kubectl -n telemetry get pods -o name
rotates
kubectl -n telemetry rollout undo $COLLECTORS >/dev/null
ready -n telemetry $COLLECTORS
traces third

step 'each line has arrived once, with the labels of its pod'
for host in "${HOSTS[@]}"; do
    name=$(counter "$host")
    kubectl exec "$name" -- touch /stop
    shows '+([0-9])' kubectl exec "$name" -- cat /count
    count=$(kubectl exec "$name" -- cat /count)
    shows "*shop $count*" exported "$host" lines "$name" team
    exported "$host" lines "$name" k8s.node.name k8s.daemonset.name k8s.container.name team | sort -nk 5 |
        diff <(seq -f "$host counter main shop %.0f" "$count") -
done
PATIENCE=0 shows '0' restarts telemetry
shows 'Cluster*healthy*' admin status
