#!/bin/bash
# Measures the control plane of SIDE while Prometheus, Alertmanager, node-exporter, Argo CD and Traefik run and have nothing to do.
# With PROJECTS, kube-state-metrics and MetalLB run too; tests/nodes/scenarios/addons says which files they need. The node is
# Kontiki's on both sides, in processes of its own, and does not count.
set -Eeuo pipefail
[ "$SIDE" = upstream ] && API=upstream || API=built-in
# shellcheck disable=SC2034
CONTROLLERS=$API SCHEDULER=$API PROXY=separate AGENT=separate HERE=$REPOSITORY/tests/nodes/scenarios FOLDER=$HOME
. tests/upstream/swap/parts.sh
. tests/nodes/scenarios/addons/common.sh
cd "$HOME"
trap '[ $? = 0 ] || { kubectl get pods -A; kubectl events -A --types Warning | tail; }' EXIT

import_image() { ctr -n k8s.io images import "$1"; }
apply() { printf -- '---\n{apiVersion: %s, kind: %s, metadata: {name: %s}, %s}' "$@" | kubectl apply -f -; }

install_prometheus() {
    kubectl create namespace monitoring
    load_prometheus_images
    "$KONTIKI" monitoring export exported
    kubectl create configmap kontiki-alerts -n monitoring --from-file exported/kontiki-alerts.yaml
    # Upstream has no built-in volumes, and would answer the jobs of two other components with the API server's metrics.
    sed -e '/volumeClaimTemplates/,+1d; s/volumes: \[\(.*kontiki-alerts\)/volumes: [{name: data, emptyDir: {}}, \1/' \
        -e '/job_name: kube-\(scheduler\|controller-manager\)/d' "$HERE/addons/prometheus-packaged.yaml" |
        kubectl apply -n monitoring -f -
}

install_kube_state_metrics() {
    install -D "$PROJECTS/bin/kube-state-metrics" state/main
    load_image kube-state-metrics:1 state --entrypoint /main
    kubectl create clusterrole state --verb list,watch --resource '*.*'
    kubectl create clusterrolebinding state --clusterrole state --serviceaccount monitoring:default
    kubectl create deployment kube-state-metrics -n monitoring --image kube-state-metrics:1
}

# The controller watches all kinds as soon as it has an Application, even one whose repository does not exist.
install_argo_cd() {
    load_argo_cd_images "$HERE/addons/argo-cd-packaged.yaml"
    kubectl create namespace argocd
    kubectl apply -n argocd -f "$HERE/addons/argo-cd-packaged.yaml"
    eventually kubectl get -n argocd appproject default
    apply argoproj.io/v1alpha1 Application 'idle, namespace: argocd' "spec: {project: default,
        source: {repoURL: 'file:///none', path: .}, destination: {server: 'https://kubernetes.default.svc', namespace: default}}"
    shows '*Cluster successfully synced*' kubectl logs -n argocd argocd-application-controller-0
}

ip address add "$NODE/24" dev eth0
mount --make-rshared /
for part in runtime api controllers scheduler agent proxy; do start_$part; done
install_prometheus
install_argo_cd
PROJECTS='' install_traefik
if [ -n "${PROJECTS:-}" ]; then
    install_kube_state_metrics
    install_metallb 10.0.0.210-10.0.0.219
fi
eventually kubectl wait pods --all -A --for condition=Ready
shows '*apiserver 1*' python3 "$HERE/addons/prometheus.py" targets
sleep 60
[ "$SIDE" = upstream ] && pids=({etcd,kube-apiserver,kube-controller-manager,kube-scheduler}.pid) || pids=(kontiki-server.pid)
cat "${pids[@]}" | xargs python3 "$REPOSITORY/benches/machine/meter.py" 180 >"$ROWS"
kubectl wait pods --all -A --for condition=Ready --timeout 0
