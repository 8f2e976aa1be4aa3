#!/bin/bash
# Pushed images and the images that nodes share, with a tenant, a lying node, a private image, a new node, and copies that are
# damaged and lost.

images() { /usr/bin/python3 -B "$HERE/programs/images.py" "$@"; }
# once PATTERN COMMAND…: as `shows`, for a command that must not be repeated.
once() { PATIENCE=0 shows "$@"; }
# start NAMESPACE NAME NODE IMAGE [POLICY] [PULL SECRET]: creates a pod that prints the version of its image.
start() {
    kubectl -n "$1" create -f - >/dev/null <<END
{apiVersion: v1, kind: Pod, metadata: {name: $2}, spec: {nodeName: $3, restartPolicy: Never, hostNetwork: true,
    automountServiceAccountToken: false, imagePullSecrets: [${6:+"{name: $6}"}],
    containers: [{name: main, image: '$4', imagePullPolicy: ${5:-Always}, command: [cp, /version, /dev/termination-log]}]}}
END
}
# state NAMESPACE NAME: the version that the pod has printed, or why it waits.
state() { kubectl -n "$1" get pod "$2" -o 'jsonpath={.status.containerStatuses[0].state.*.message}'; }
digest() { sed 's/.*"digest": "\([^"]*\)".*/\1/' "names/${1//\//+}"; }
ctr_on() { on "$1" ctr --address "$FOLDER/$1/containerd.sock" -n k8s.io "${@:2}"; }
# remove_images HOST: removes the images of this script, and waits for containerd's garbage collection.
remove_images() {
    local names
    mapfile -t names < <(ctr_on "$1" images list -q | grep -e ^pushed -e ^localhost -e ^sha256)
    ctr_on "$1" images remove --sync "${names[@]}" >/dev/null
}
keepers() { kubectl get --raw '/kontiki/v1/images?namespace=default' | sed 's/.*library.app:latest[^}]*"nodes":\[\([^]]*\)].*/\1/; s/[",]\+/ /g'; }

kubectl create namespace tenant >/dev/null
kubectl -n tenant create -f - >/dev/null <<'END'
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: pusher},
    rules: [{apiGroups: [kontiki.local], resources: [images], verbs: [create, list, delete]}]}
END
kubectl -n tenant create rolebinding pusher --role pusher --user ann >/dev/null
for namespace in default tenant; do shows '*default*' kubectl -n "$namespace" get serviceaccounts; done

# A second push sends only what has changed, and each policy gets the new image.
images make app:latest one >/dev/null
once '5 agent-0 server-0' images push app:latest default
start default one agent-0 app
shows 'one' state default one
once 'docker.io/library/app:latest' field pod/one '.status.containerStatuses[0].image'
images make app:latest two >/dev/null
once '4 agent-0 server-0' images push app:latest default
start default two agent-0 app IfNotPresent
start default by-digest server-0 "app@$(digest app:latest)" Never
shows 'two' state default two
shows 'two' state default by-digest

# A tenant gets neither the name nor the files of that image.
images guards >/dev/null
start tenant name agent-0 app Never
start tenant id agent-0 "$(cat id)" Never
start tenant local agent-0 pushed.kontiki.invalid/default/docker.io/library/app:latest Never
start tenant forged agent-0 forged:1
start tenant pointer agent-0 pointer:1
shows '*is not present*' state tenant name
shows '*is not present*' state tenant id
shows '*invalid reference format' state tenant local
shows '*its files do not have the digest*' state tenant forged
shows '*has no variant for linux*' state tenant pointer
once '409 *has no pod*' images node server-0 GET '/lookup?namespace=default&pod=two&image=app'
once '403 *was not offered*' images node agent-0 GET "/blob?namespace=tenant&pod=forged&image=forged:1&node=server-0&digest=$(digest app:latest)"
kubectl -n kube-system create role maps --verb '*' --resource configmaps >/dev/null
kubectl -n kube-system create rolebinding maps --role maps --user ann >/dev/null
shows '*a record that the servers act on*' kubectl --as ann -n kube-system delete configmaps -l kontiki.local/image

# The tenant's own image of that name is only for its pods.
images make app:latest theirs >/dev/null
AS=ann once '4 *' images push app:latest tenant
start tenant own agent-0 app
start default three agent-0 app
shows 'theirs' state tenant own
shows 'two' state default three

# Without a server, a container restarts with the pushed image that its node has.
kubectl run again --image app --overrides '{"spec": {"nodeName": "agent-0", "hostNetwork": true}}' \
    --command -- sh -c 'cat /version; echo; trap exit TERM; sleep 9999 & wait' >/dev/null
shows 'two' kubectl logs again
container=$(field pod/again '.status.containerStatuses[0].containerID')
cluster kill server-0 -q
ctr_on agent-0 tasks kill --signal KILL "${container#*//}"
shows '*stdout F two' sh -c 'find agent-0 -path "*/default_again_*/1.log" -exec cat {} +'
# A server asks a registry on its own host only if this file names it.
echo 'configs: {"localhost:5000": {}}' >registries.yaml
KONTIKI_PRIVATE_REGISTRY=$FOLDER/registries.yaml cluster restart server-0 -q

# With a registry, the second node takes no layer from it.
"$KONTIKI" config set share-images=true --kubeconfig "$KUBECONFIG" >/dev/null
for login in good:secret bad:guess; do
    kubectl create secret docker-registry "${login%:*}" --docker-server localhost:5000 --docker-username ann \
        --docker-password "${login#*:}" >/dev/null
done
registries=()
for host in server-0 agent-0; do
    serve "$host" images registry
    registries+=($!)
    shows 'listening*' cat "$host.calls"
done
for name in first public private; do
    images make "localhost:5000/$name:1" "$name" >/dev/null
    start default "$name-0" server-0 "localhost:5000/$name:1" Always good
done
for name in first public private; do
    shows "$name" state default "$name-0"
    shows '200 *"nodes":\["server-0"]*' images node server-0 POST "/resolve?namespace=default&pod=$name-0&image=localhost:5000/$name:1"
done
start default first-1 agent-0 localhost:5000/first:1
shows 'first' state default first-1
once '*HEAD /v2/first/manifests/1*' cat agent-0.calls
once '0' grep -c /blobs/ agent-0.calls
kill "${registries[@]}"
for host in server-0 agent-0; do shows '' ends 7 on "$host" curl -s --noproxy '*' http://localhost:5000/v2/a/b/c; done

# A node can neither give the tag another meaning nor send other bytes.
once '403 *was not offered*' images node server-0 POST "/announce?namespace=default&pod=public-0&image=localhost:5000/public:1&digest=$(digest localhost:5000/first:1)"
: >server-0.calls
serve server-0 images liar "$FOLDER"/server-0/server/pki/kubelet.{crt,key}
shows 'listening*' cat server-0.calls
on server-0 nft 'table ip liar { chain out { type nat hook output priority -150; fib daddr type local tcp dport 10250 redirect to :10251; }; }'
start default lied agent-0 localhost:5000/public:1
shows '*server-0: the bytes do not have the digest*' state default lied
on server-0 nft delete table ip liar
remove pod lied

# Without the registry, a new node gets the images, and a private one only with an accepted secret.
cluster node add -q
node=agent-1
# The command has copied the images of the first host.
remove_images "$node"
start default public-1 "$node" localhost:5000/public:1
start default wrong "$node" localhost:5000/private:1 Always bad
shows 'public' state default public-1
shows '*Got * bytes of image*' kubectl events --for pod/public-1
shows '*connection refused*' state default wrong
once '200 null' images node "$node" POST '/resolve?namespace=default&pod=wrong&image=localhost:5000/private:1'
once '403 *' images node "$node" GET "/blob?namespace=default&pod=wrong&image=localhost:5000/private:1&node=server-0&digest=$(digest localhost:5000/private:1)"
once '503 *does not have*' images node "$node" GET "/blob?namespace=default&pod=public-1&image=localhost:5000/public:1&node=server-0&digest=$(digest localhost:5000/private:1)"
start default private-1 "$node" localhost:5000/private:1 Always good
shows 'private' state default private-1
start tenant borrowed "$node" localhost:5000/private:1 IfNotPresent
shows '*connection refused*' state tenant borrowed

# The copies survive the removal of all images, and a damaged one is replaced after it was read.
layer=blobs/$(images make app:latest two)
for host in server-0 agent-0; do remove_images "$host"; done
copy=agent-0/containerd/root/io.containerd.content.v1.content/blobs/sha256/${layer#*:}
printf 'x' | dd of="$copy" bs=1 seek=5000 conv=notrunc status=none
start default four agent-1 app
shows 'two' state default four
once '@(*IncompleteRead*|503 *)' images node agent-1 GET "/blob?namespace=default&pod=four&image=app&node=agent-0&digest=${layer#*/}"
eventually cmp "$layer" "$copy"

# The leader replaces a lost copy. The status says when it cannot, and when the last one is away.
status() { admin status 2>&1; }
lose() { cluster kill "$1" -q && kubectl delete node "$1" >/dev/null; }
lose agent-0
shows ' server-0 agent-1 ' keepers
apply v1 Node spare 'spec: {}'
lose agent-1
shows '*only the node server-0 has the pushed image docker.io/library/app:latest of the namespace default*' status
ctr_on server-0 content remove "${layer#*/}" >/dev/null
shows '*no Ready node has the pushed image docker.io/library/app:latest of the namespace default*' status
once '5 server-0' images push app:latest default

# Images end with their namespace. way-back.sh brings them back.
kubectl -n tenant delete pods --all --force >/dev/null 2>&1
remove namespace tenant
shows '1' sh -c 'kubectl -n kube-system get configmaps -l kontiki.local/image=pushed -o name | wc -l'
