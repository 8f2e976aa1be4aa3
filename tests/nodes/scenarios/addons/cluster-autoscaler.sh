#!/bin/bash
# The Cluster Autoscaler with its provider kwok, on one server. It adds nodes for pending pods, and removes them when they are
# empty or their pods fit elsewhere. The nodes have no machines: the controller of kwok reports for them and for their pods.
# PROJECTS/cluster-autoscaler has the static programs cluster-autoscaler and kwok, the autoscaler's chart in `chart`, and those of
# kwok in kwok-chart and stage-fast-chart.

published=$PROJECTS/cluster-autoscaler
GROUP=kwok-nodegroup=workers

system() { kubectl -n kube-system "$@"; }
count() { "$@" | wc -w; }
added_nodes() { kubectl get nodes -l $GROUP -o name; }
busy_nodes() {
    kubectl get pods -l app=work --field-selector status.phase=Running -o 'jsonpath={..nodeName}' | xargs -rn 1 | sort -u
}

# work PODS CPU NODES: sets the size of the workload, and waits until it runs on this many nodes, and no others are left.
work() {
    apply apps/v1 Deployment work "spec: {replicas: $1, selector: {matchLabels: {app: work}}, strategy: {type: Recreate},
        template: {metadata: {labels: {app: work}}, spec: {nodeSelector: {${GROUP/=/: }},
          tolerations: [{key: kwok-provider, operator: Exists}],
          containers: [{name: main, $WAITS, resources: {requests: {cpu: $2}}}]}}}"
    kubectl rollout status deployment/work --timeout "${PATIENCE}s" >/dev/null
    PAUSE=2 shows "$3" count added_nodes
    shows "$3" count busy_nodes
    shows "Cluster*healthy*$(($3 + 1)) of $(($3 + 1)) Ready*" admin status
}

step 'install kwok and the autoscaler'
install -D "$published/kwok" image/usr/local/bin/kwok
load_image registry.k8s.io/kwok/kwok:test image --entrypoint /usr/local/bin/kwok
install -D "$published/cluster-autoscaler" image/cluster-autoscaler
load_image registry.k8s.io/autoscaling/cluster-autoscaler:test image --user 65532
helm install kwok "$published/kwok-chart" -n kube-system --set image.tag=test >/dev/null
helm install stages "$published/stage-fast-chart" -n kube-system >/dev/null
# By default, the autoscaler removes a node after ten minutes. It starts when it has the templates of the test.
helm install autoscaler "$published/chart" -n kube-system --set image.tag=test,fullnameOverride=autoscaler,replicaCount=0 \
    --set cloudProvider=kwok,autoDiscovery.clusterName=test --set extraArgs.scan-interval=3s \
    --set extraArgs.scale-down-unneeded-time=5s,extraArgs.scale-down-delay-after-add=5s \
    --set extraArgs.unremovable-node-recheck-timeout=5s >/dev/null
system create configmap kwok-provider-templates --from-file "templates=$HERE/addons/cluster-autoscaler-nodes.yaml" \
    --dry-run=client -o yaml | system replace -f - >/dev/null
system scale deployment/autoscaler --replicas 1 >/dev/null
system rollout status deployment/kwok-controller deployment/autoscaler --timeout "${PATIENCE}s" >/dev/null

step 'pending pods get two nodes'
work 2 1500m 2
shows '*TriggeredScaleUp*' kubectl events

step 'an empty node is removed'
work 1 1500m 1

step 'Kontiki restarts, and the added node stays'
before=$(added_nodes)
crash server-0
work 3 1500m 3
PATIENCE=0 shows "*$before*" added_nodes

step 'small pods are moved to one node'
work 3 100m 1

step 'the last node is removed, and leaves nothing behind'
work 0 100m 0
shows 'lease.coordination.k8s.io/server-0' kubectl -n kube-node-lease get leases -o name
shows '' kubectl get pods -o name
