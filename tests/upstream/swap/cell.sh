#!/bin/bash
# One cell of the swap matrix: the example application rolls out, is scaled, is reached through its Service, and survives the
# deletion of a pod.
set -Eeuo pipefail
# shellcheck disable=SC1091
. tests/upstream/swap/parts.sh
mkdir "$HOME/cell" && cd "$HOME/cell"
trap 'echo "${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND failed"' ERR
trap '[ $? = 0 ] || { set +e; timeout 10 kubectl get nodes,pods -o wide; timeout 10 kubectl events | tail; tail -n 12 ./k*.log | cut -c 1-300; }' EXIT

# settles COUNT: waits until the Service has this number of ready pods, and there are no others.
settles() {
    shows "$1 $1 $1" kubectl get deployment web -o 'jsonpath={.status.replicas} {.status.updatedReplicas} {.status.availableReplicas}'
    shows "$1" sh -c 'kubectl get pods -l app=web -o name | wc -l'
    shows "$1" sh -c "kubectl get endpointslices -l kubernetes.io/service-name=web -o 'jsonpath={..ready}' | grep -o true | wc -l"
}

# answers: the Service is reached from a pod and at its node port. Only Kontiki's proxy brings a DNS server.
answers() {
    local page='hello from kontiki' request
    shows "$page" curl -sS -m 3 --noproxy '*' "http://$NODE:$(kubectl get service web -o 'jsonpath={.spec.ports[0].nodePort}')"
    request="timeout 3 wget -q -O- http://$(kubectl get service web -o 'jsonpath={.spec.clusterIP}')"
    # So many requests reach every backend, and none of them may lead to a pod that is gone.
    shows "$page" kubectl exec deployment/visitor -- sh -c "for _ in \$(seq 30); do $request || echo failed; done | sort -u"
    [ "$PROXY" = upstream ] && [ "$AGENT" != built-in ] || shows "$page" kubectl logs deployment/visitor --tail 1
}

holder() { kubectl -n kube-system get lease kube-controller-manager -o 'jsonpath={.spec.holderIdentity}'; }

sysctl -qw net.ipv4.ip_forward=1
ip address replace "$NODE/24" dev eth0
start_runtime
start_api
start_controllers controllers
start_scheduler
start_agent
start_proxy

shows '*default*' kubectl get serviceaccount default -o name
kubectl apply -f "$REPOSITORY/examples/web/app.yaml" >/dev/null
settles 3
answers

# A second process of the controllers waits, and continues when the first one is stopped.
if [ "$CONTROLLERS" = separate ]; then
    first=$(holder)
    start_controllers second
    shows "*waiting for the lease*$first holds it*" cat kontiki-second.log
    kill "$(cat kontiki-controllers.pid)" && wait "$(cat kontiki-controllers.pid)"
    rm kontiki-controllers.pid
    shows '*elected*' cat kontiki-second.log
    [ "$(holder)" != "$first" ]
fi

kubectl scale deployment web --replicas 4 >/dev/null
settles 4
answers

kubectl delete --timeout 120s "$(kubectl get pods -l app=web -o name | sed -n 1p)" >/dev/null
settles 4
answers

kubectl set env deployment/web VERSION=2 >/dev/null
kubectl rollout status --timeout 120s deployment/web >/dev/null
settles 4
answers

# A missing permission may only delay what is checked above.
if grep -i 'forbidden\|ERROR' kontiki-*.log 2>/dev/null; then exit 1; fi
