#!/bin/bash
# Knative Serving with net-gateway-api, behind the Gateways of examples/addons, on a server and an agent. A Service answers from
# outside and by its name in the cluster, scales to zero, and starts again for a request. A private one answers only in the cluster.
# PROJECTS/knative has standard-install.yaml of the Gateway API, the release manifests serving-crds.yaml, serving-core.yaml and
# net-gateway-api.yaml with tags instead of digests, and the static programs serving/{activator,autoscaler,controller,queue,webhook}
# and net-gateway-api/{controller,webhook}.

published=$PROJECTS/knative
SERVER=172.30.0.1 AGENT=172.30.0.101

knative() { kubectl -n knative-serving "$@"; }
ready() { knative wait deployments --all --for condition=Available --timeout "${PATIENCE}s" >/dev/null; }
condition() { field "$1" ".status.conditions[?(@.type==\"$2\")].status"; }

# load_programs PROJECT MANIFEST
load_programs() {
    local program name
    for program in "$published/$1"/*; do
        name=${program##*/}
        install -D "$program" "image/ko-app/$name"
        load_image "$(image_in "$published/$2" "$name")" image --user 65532 --entrypoint "/ko-app/$name"
    done
}

# deploy NAME TEXT [LABEL]: creates or changes a Service that answers with the text, and waits for its route.
deploy() {
    eventually apply serving.knative.dev/v1 Service "$1, labels: {${3:-}}" "spec: {template: {
        metadata: {name: $2, annotations: {autoscaling.knative.dev/window: 6s}},
        spec: {containers: [{image: 'dev.local/site:1', args: [$2]}]}}}"
    shows "$2" field "ksvc/$1" '.status.traffic[*].revisionName'
    shows 'True' condition "ksvc/$1" Ready
}

# Both wait for the answer, so that a request can start a pod.
from_outside() { fetch -m "$PATIENCE" -H "Host: $2" "$1"; }
from_pod() { kubectl exec "$1" -- timeout "$PATIENCE" wget -qO- "$2"; }

# sleeps NAME: waits until the Service has no pod.
sleeps() { PAUSE=2 shows '' kubectl get pods -l "serving.knative.dev/service=$1" -o name; }

# wakes: both Services scale to zero, and the first request to each gets its answer.
wakes() {
    sleeps hello
    sleeps private
    test "$(from_outside $AGENT hello.default.example.com)" = hello-1
    test "$(from_pod on-server private.default.svc.cluster.local)" = private-1
}

# is_private: the Service `private` answers the pods of both nodes and the hosts, and no other machine.
is_private() {
    local name=private.default.svc.cluster.local client address node_port
    for client in on-server on-agent; do shows 'private-1' from_pod $client $name; done
    address=$(knative get gateway local -o 'jsonpath={.status.addresses[0].value}')
    shows 'private-1' on agent-0 curl -sS --noproxy '*' -m "$PATIENCE" -H "Host: $name" "$address"
    node_port=$(kubectl -n kontiki-ingress get services --field-selector spec.type=NodePort -o 'jsonpath={..nodePort}')
    for address in $SERVER $AGENT; do
        PATIENCE=0 shows '404' fetch -o /dev/null -w '%{http_code}' -H "Host: $name" $address
        PATIENCE=0 shows 'curl: (5[256])*' fetch -H "Host: $name" "$address:$node_port"
    done
}

step 'install Knative'
load_programs serving serving-core.yaml
load_programs net-gateway-api net-gateway-api.yaml
# Knative asks no registry for the digest of an image below dev.local.
with_shell image
cat >image/site <<'END'
echo "$1" >/tmp/index.html
trap exit TERM
httpd -f -p "$PORT" -h /tmp &
wait
END
load_image dev.local/site:1 image --user 65534 --entrypoint sh,/site
kubectl apply --server-side -f "$published/standard-install.yaml" -f "$published/serving-crds.yaml" >/dev/null
kubectl wait crds --all --for condition=Established --timeout "${PATIENCE}s" >/dev/null
kubectl apply -f "$published/serving-core.yaml" -f "$published/net-gateway-api.yaml" >/dev/null 2>&1
ready
# The webhooks check the ConfigMaps.
eventually kubectl apply --server-side -f "$VALUES/knative.yaml"
knative patch configmap config-autoscaler -p 'data: {scale-to-zero-grace-period: 6s}' >/dev/null
knative wait gateways --all --for condition=Programmed --timeout "${PATIENCE}s" >/dev/null

step 'a Service answers through both Gateways'
pod on-server '' 'nodeName: server-0'
pod on-agent '' 'nodeName: agent-0'
deploy hello hello-1
PATIENCE=0 shows 'http://hello.default.example.com' field ksvc/hello .status.url
for address in $SERVER $AGENT; do shows 'hello-1' from_outside $address hello.default.example.com; done
shows 'hello-1' from_pod on-agent hello.default.svc.cluster.local

step 'a private Service answers only in the cluster'
deploy private private-1 'networking.knative.dev/visibility: cluster-local'
is_private

step 'both scale to zero and back'
wakes

step 'Kontiki restarts on all hosts'
for host in server-0 agent-0; do crash $host; done
ready
wakes
is_private

step 'a new revision gets the requests'
deploy hello hello-2
for address in $SERVER $AGENT; do shows 'hello-2' from_outside $address hello.default.example.com; done
shows 'hello-2' from_pod on-agent hello.default
sleeps hello
shows 'Cluster*healthy*' admin status
