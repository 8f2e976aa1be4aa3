#!/bin/bash
# What a server and a worker node do while `run` records their calls. Functions are ordered by their first call, so the work that
# every cluster has comes first. A function that is not called here still works, and costs more memory.
set -Eeuo pipefail
# shellcheck disable=SC2034
API=built-in CONTROLLERS=built-in SCHEDULER=built-in PROXY=separate AGENT=upstream
. tests/upstream/swap/parts.sh
cd "$HOME"
ip address add "$NODE/24" dev eth0
ln -s "$HOME"/{kontiki,kontiki-containerd}.log /run/
export LD_PRELOAD=$ORDER/record.so

# The files in /etc/kontiki belong to the node.
echo '{}' >server.yaml
KONTIKI_CONFIG=server.yaml start_api
"$KONTIKI" install agent --join "$SERVER" --token-file /var/lib/kontiki/server/agent-token --node-ip "$NODE" \
    --data-dir /var/lib/kontiki-node
kubectl wait node --all --for condition=Ready --timeout 60s
systemctl restart kontiki
# Most periodic work happens within a minute.
sleep 65

sh "$REPOSITORY/examples/images/build" .
ctr --address /run/kontiki-containerd/containerd.sock -n k8s.io images import busybox.tar
kubectl create namespace work
kubectl config set-context --current --namespace work
kubectl apply -f "$REPOSITORY/examples/web/app.yaml"
kubectl create ingress web --rule 'web.example/*=web:80'
kubectl create job once --image busybox:1.36 -- true
kubectl rollout status deployment/web --timeout 60s
kubectl wait job/once --for condition=Complete --timeout 60s
shows '*hello from kontiki*' kubectl logs deployment/visitor
shows 'hello from kontiki' curl --silent --header 'Host: web.example' "http://$NODE/"
kubectl exec deployment/web -- true
kubectl get --raw "/api/v1/nodes/$HOSTNAME/proxy/metrics" >/dev/null
kubectl get --raw "/api/v1/nodes/$HOSTNAME/proxy/stats/summary" >/dev/null
kubectl get --raw /metrics >/dev/null
kubectl get all --all-namespaces >/dev/null
kubectl describe node >/dev/null

# The server reads its store, and the node reconnects.
kill -KILL "$(cat kontiki-server.pid)"
wait "$(cat kontiki-server.pid)" || true
KONTIKI_CONFIG=server.yaml start_api

kubectl config set-context --current --namespace work
kubectl rollout restart deployment/web
kubectl rollout status deployment/web --timeout 90s
kubectl delete namespace work --timeout 60s
