#!/bin/bash
# The CA of three servers and a worker node is rotated while clients write and watch, and a Deployment replaces its pods.
# The clients know only the first CA, and none of their requests may fail.

ca() { "$KONTIKI" cert rotate-ca --name "${FOLDER##*/}" "$@"; }

# Each step of the rotation has a whole rollout before and after it.
roll_out() {
    eventually kubectl rollout restart deployment/web
    kubectl rollout status deployment/web --timeout=150s >/dev/null
    [ ! -e stop ] || wait "$load"
}

# The cluster counts kubectl as a user of the old CA until it has sent a request with the new kubeconfig.
finishes() { kubectl get pods >/dev/null && ends 0 ca --finish; }

kubectl create namespace load >/dev/null
kubectl -n load create rolebinding edit --clusterrole=edit --serviceaccount=load:default >/dev/null
eventually kubectl -n load get serviceaccount default
apply apps/v1 Deployment web "spec: {replicas: 8, selector: {matchLabels: {app: web}},
    template: {metadata: {labels: {app: web}}, spec: {containers: [{name: main, $WAITS}]}}}"
pod client '' 'nodeName: agent-0'
runs client
cp server-0/server/pki/ca.crt first.crt

outside python3 -B "$HERE/programs/writers.py" "$FOLDER/first.crt" "$(kubectl -n load create token default)" 172.30.0.{1,2,3} >&2 &
load=$!
roll_out

shows '*new, signs*old, trusted*' ends 0 ca
roll_out

shows '*only this CA is trusted*' finishes
roll_out

touch stop
wait "$load"
for host in server-0 server-1 server-2; do [ "$(cat first.crt)" != "$(cat $host/server/pki/ca.crt)" ]; done
shows 'waits' kubectl logs client
eventually admin status
