# The steps of the tests of the node image, for `run` and for tests/vm/container.sh. They follow docs/start/local-cluster.md.
# The current folder has node.tar, busybox.tar, app.yaml, data.yaml and compose.yaml. The caller has sourced wait.sh.
# shellcheck shell=dash
export KUBECONFIG="$PWD/kubeconfig" IMAGE_TAG=test
image=kontiki-node:$IMAGE_TAG

fail() { echo "FAILED: $*" && exit 1; }
inside() { docker exec --interactive kontiki "$@"; }
in_pod() { kubectl exec data -- "$@"; }
address_of() { docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$1"; }
restarts() { kubectl get pod data -o 'jsonpath={.status.containerStatuses[0].restartCount}'; }

# start_node OPTION…
start_node() {
    docker run --detach --privileged --name kontiki --hostname kontiki --network cluster --volume kontiki:/var \
        --volume /lib/modules:/lib/modules:ro --publish 127.0.0.1:6443:6443 "$@" "$image" >/dev/null
}

# A container that is no part of the cluster. It holds an address and a name.
start_neighbour() {
    local name="$1"
    shift
    docker run --detach --name "$name" --network cluster --entrypoint sleep "$@" "$image" infinity >/dev/null
}

report() {
    set +e
    timeout 20 kubectl get nodes,pods --all-namespaces -o wide
    timeout 20 kubectl get events --field-selector type=Warning | tail -10
    docker ps --all
    for name in $(docker ps --all --format '{{.Names}}'); do echo "--- $name" && docker logs --tail 30 "$name"; done
    tail -5 docker.log
}

# Like the disk of many laptops, that of Docker is 92 % full. It is a sparse file.
fill_the_disk() {
    truncate -s 200G disk
    mkfs.xfs -q -l size=64m disk
    mount -o loop disk "$DOCKER_DATA"
    fallocate -l 182G "$DOCKER_DATA/photos"
}

start_docker() {
    dockerd --data-root "$DOCKER_DATA" --storage-driver overlay2 >docker.log 2>&1 &
    eventually docker info
}

load_image() { docker load --quiet --input node.tar; }
create_network() { docker network create --subnet 172.30.0.0/24 cluster >/dev/null; }

needs_privileges() {
    local code=0
    docker run --rm "$image" 2>output || code=$?
    [ $code = 8 ] && grep -q -e --privileged output || fail "exit code $code: $(cat output)"
}

image_alone_runs_the_example() {
    local began
    began=$(seconds_up)
    start_node
    docker exec kontiki kontiki kubeconfig print --server "$(docker port kontiki 6443)" >kubeconfig
    echo "the API is ready $(($(seconds_up) - began)) s after docker run"
    inside kontiki image push - <busybox.tar
    inside kubectl apply -f - <app.yaml
    shows '*Running*' kubectl get pods -o 'jsonpath={.items[*].status.phase}'
    echo "a pod runs $(($(seconds_up) - began)) s after docker run"
    shows 'hello from kontiki' kubectl logs deployment/visitor --tail 1
    kubectl delete deployment visitor
    kubectl scale deployment web --replicas 1
}

pod_has_limits_and_a_volume() {
    kubectl apply -f data.yaml
    eventually in_pod sh -c 'echo kept >/data/file'
    shows '/dev/loop*' in_pod grep ' /data ' /proc/mounts
    shows 33554432 in_pod sh -c 'cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes'
    stays_in_its_cgroup
}

stays_in_its_cgroup() {
    local id
    id=$(docker inspect --format '{{.Id}}' kontiki)
    shows "*$id*/kubepods/*" grep -E '^0::.*kubepods|:memory:' "/proc/$(pgrep -of '^sleep 1000000')/cgroup"
}

# The pod `data` has the DNS policy Default, and those of `web` have ClusterFirst.
pods_resolve_names_of_docker() {
    start_neighbour neighbour
    shows '*nameserver 127.0.0.11*' inside cat /etc/resolv.conf </dev/null
    for pod in data deployment/web; do
        shows "*Address: $(address_of neighbour)*" kubectl exec $pod -- nslookup -type=a neighbour.
    done
}

containerd_is_restarted() {
    local pid
    pid=$(docker exec kontiki cat /run/kontiki-containerd/containerd.pid)
    docker exec kontiki sh -c "kill -KILL $pid"
    shows kept in_pod cat /data/file

    printf '%s\n' '[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.second]' 'runtime_type = "io.containerd.runc.v2"' |
        inside install -D /dev/stdin /etc/kontiki/containerd.d/second.toml
    shows second kubectl get runtimeclass second -o 'jsonpath={.handler}'
    shows kept in_pod cat /data/file
    shows 0 restarts
}

is_back() {
    shows kept in_pod cat /data/file
    shows "$(address_of kontiki)" kubectl get node kontiki -o 'jsonpath={.status.addresses[0].address}'
    shows 'hello from kontiki' in_pod timeout 3 wget -q -O- http://web.default.svc.cluster.local/index.html
}

survives_a_restart() {
    docker restart kontiki
    is_back
    shows 1 restarts
}

survives_a_new_address() {
    local before
    before=$(address_of kontiki)
    docker kill kontiki
    start_neighbour successor --ip "$before"
    docker start kontiki
    [ "$(address_of kontiki)" != "$before" ] || fail "the address is the same"
    is_back
}

# The second container also has the cgroup namespace of the machine, which is the default only with cgroup v1.
volume_has_the_cluster() {
    docker stop kontiki
    docker rm kontiki
    start_node --cgroupns host
    is_back
    stays_in_its_cgroup
}

remove_node() {
    docker rm --force --volumes kontiki neighbour successor
    docker volume rm kontiki
}

ready_nodes() { kubectl get nodes --no-headers | grep -c ' Ready '; }

# Each node has a pod of the DaemonSet, which asks the pods on all nodes.
nodes_connect() {
    local pod
    shows 3 ready_nodes
    for number in 1 2 3; do
        shows "$(address_of "kontiki-server-$number-1")" \
            kubectl get node "server-$number" -o 'jsonpath={.status.addresses[0].address}'
    done
    for pod in $(kubectl get pods --selector app=each -o name); do
        eventually kubectl exec "$pod" -- true
    done
    shows 9 count_answers
}

count_answers() {
    local pod addresses
    addresses=$(kubectl get pods --selector app=each -o 'jsonpath={.items[*].status.podIP}')
    for pod in $(kubectl get pods --selector app=each -o name); do
        kubectl exec "$pod" -- sh -c "for address in $addresses; do timeout 3 wget -q -O- \$address/hostname; done"
    done 2>/dev/null | grep -c '^each-'
}

compose_starts_three_servers() {
    docker-compose --progress quiet up --detach
    docker-compose exec -T server-1 kontiki kubeconfig print --server 127.0.0.1:6443 >kubeconfig
    shows 3 ready_nodes
    docker-compose exec -T server-1 kontiki image push - <busybox.tar
    kubectl create service clusterip each --tcp 80:80
    kubectl create ingress each --rule '/*=each:80'
    kubectl create -f - <<END
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: each}
spec:
  selector: {matchLabels: {app: each}}
  template:
    metadata: {labels: {app: each}}
    spec: {containers: [{name: web, image: "busybox:1.36", command: [httpd, -f, -h, /etc]}]}
END
    nodes_connect
    shows 'each-*' curl --silent --max-time 3 http://127.0.0.1:8080/hostname
}

servers_by_address() {
    for name in kontiki-server-1-1 kontiki-server-2-1 kontiki-server-3-1; do echo "$(address_of $name) $name"; done |
        sort | cut -d' ' -f2
}

# Docker hands out addresses in the order of the starts, so each server gets that of another one.
servers_exchange_addresses() {
    servers_by_address >before
    docker-compose --progress quiet stop
    for name in $(sed 1d before) $(sed 1q before); do docker start "$name"; done
    servers_by_address | paste before - | awk '$1 == $2 {exit 1}' || fail "a server has kept its address"
    nodes_connect
}

compose_keeps_the_cluster() {
    docker-compose --progress quiet down
    docker-compose --progress quiet up --detach
    nodes_connect
    docker-compose --progress quiet down --volumes
}
