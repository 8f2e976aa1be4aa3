# Sourced by tests/nodes/docs/stories/no-registry.md on the machine `laptop`: Debian's Docker, Podman and registry, which `.ci/deps engines`
# unpacks. Their sockets and stores are those of this machine of machine.sh.
# shellcheck shell=dash

# shellcheck source=tests/scripts/wait.sh
. "$HOME/kontiki/tests/scripts/wait.sh"

start_engines() {
    local engines="$KONTIKI_CACHE/hosts/engines"
    [ -d "$engines" ] || { echo "as root, run: sh .ci/deps engines"; return 1; }
    export PATH="$engines/usr/bin:$engines/usr/sbin:$PATH" DOCKER_HOST=unix:///run/docker.sock
    LD_LIBRARY_PATH=$engines/usr/lib/$(uname -m)-linux-gnu
    export LD_LIBRARY_PATH
    [ ! -d "$engines/etc/containers" ] || cp -r "$engines/etc/containers" /etc/
    printf '[storage]\ndriver = "vfs"\ngraphroot = "/run/podman-store"\nrunroot = "/run/podman-state"\n' >/etc/containers/storage.conf
    echo '{version: 0.1, storage: {filesystem: {rootdirectory: /run/registry}}, http: {addr: ":5000"}}' >/run/registry.yaml
    docker-registry serve /run/registry.yaml >/run/docker-registry.log 2>&1 &
    echo $! >/run/docker-registry.pid
    dockerd --data-root /run/docker-store --storage-driver vfs --bridge none --iptables=false >/run/docker.log 2>&1 &
    eventually docker info
    eventually curl -fs http://localhost:5000/v2/
}

# runs TEXT ARGUMENT…: pushes an image as form:1, and runs it on a node. Its page must have the text.
runs() {
    local text="$1"
    shift
    kontiki image push --name form:1 "$@"
    kubectl run form --image form:1 --restart Never -- busybox cat /www/index.html
    shows "$text" kubectl logs form
    kubectl delete pod form --now
    kontiki image remove form:1
}

# Each form that the programs write. Successive images differ, so that an earlier one cannot pass for the next.
push_each_form() {
    docker save shop:1 shop:2 | gzip -1 >both.tgz
    kontiki image push both.tgz | grep -c ' pushed to ' | grep -x 2
    docker save shop:2 | runs 'version 2' -
    for form in docker-archive oci-archive oci-dir docker-dir; do
        echo $form >index.html
        podman build --quiet --layers --isolation chroot --tag of-$form:1 .
        podman save --quiet --format $form --output ../$form of-$form:1
        runs $form ../$form
    done
    # Docker is asked first, and does not have it. The name does not get Podman's prefix localhost/.
    kontiki image push of-oci-dir:1 | grep -x 'docker.io/library/of-oci-dir:1 pushed to the namespace shop'

    echo platforms >index.html
    for platform in linux/amd64 linux/arm64; do
        podman build --quiet --no-cache --isolation chroot --platform $platform --manifest platforms:1 .
    done
    podman manifest push --quiet --all platforms:1 oci-archive:../platforms.tar:platforms:1
    kontiki image push ../platforms.tar | grep -x '  platforms   linux/amd64, linux/arm64'
    # containerd exports the whole index, and the blobs of one platform.
    containerd --address /run/own.sock --root /run/own-store --state /run/own-state >/run/own.log 2>&1 &
    export CONTAINERD_ADDRESS=/run/own.sock
    eventually ctr images import --all-platforms --no-unpack --index-name example.com/outer:1 ../platforms.tar
    ctr images export ../one.tar platforms:1
    runs platforms ../one.tar 2>warnings
    grep 'is pushed without its platforms linux/' warnings
    runs platforms --from containerd example.com/outer:1
}
