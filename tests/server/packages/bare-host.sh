#!/bin/sh
# On a host without containerd, runc, the CNI plugins or kubectl, a signed archive leads to the example application. It is
# installed by the action for GitHub: bare-host.sh KONTIKI [DIR]. It runs in the repository, as root in a network of its own.
#
# The archive has the programs in DIR; by default Debian's runtime and conda-forge's kubectl. If its CNI plugins need no
# iptables, the host has none.
set -eu

outside() {
    . .ci/lib
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    programs=${2:-$work/programs}
    mkdir -p "$work/programs" "$work/machine" "$work/home"
    if [ -z "${2:-}" ]; then
        ln -s /usr/bin/containerd /usr/bin/containerd-shim-runc-v2 /usr/bin/ctr /usr/sbin/runc /usr/lib/cni \
            "$cache/kubernetes-client/bin/kubectl" "$programs/"
    fi
    sh examples/images/build "$work" >/dev/null
    ./x package --fast --binary "$1" --runtime "$programs" --output "$work/release" >/dev/null
    new_key "$work/publisher"
    ./x sign "$work/publisher.key" "$work/release"

    ip link add eth0 type veth peer name outside
    ip link set outside up
    ip link set eth0 up
    echo "sh tests/server/packages/bare-host.sh inside $work" >"$work/step"
    echo "$work/step" | env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME="$work/home" ADDRESS=10.0.0.11 \
        REPOSITORY="$PWD" KONTIKI_OFFLINE=1 sh tests/scripts/machine.sh "$work/machine" "kontiki-$$-bare" | tee "$work/log"
    [ "$(tail -n 1 "$work/log")" = 'exit 0' ]
}

# Gives the machine a /usr of its own, without these files.
remove() {
    mkdir /run/changes /run/work
    mount -t overlay overlay -o lowerdir=/usr,upperdir=/run/changes,workdir=/run/work /usr
    [ "$(findmnt -no FSTYPE --target /usr/bin)" = overlay ]
    rm -rf "$@"
}

inside() {
    work=$1
    remove /usr/bin/containerd* /usr/bin/ctr /usr/bin/runc /usr/sbin/runc /usr/lib/cni /opt/cni /opt/kontiki /usr/bin/apt-get \
        /usr/bin/kubectl /usr/local/bin/kubectl /usr/local/bin/kontiki /usr/bin/ip /usr/sbin/ip
    tar -xzOf "$work"/release/*.tar.gz --wildcards '*/cni/portmap' >/var/portmap
    chmod +x /var/portmap
    if CNI_COMMAND=VERSION /var/portmap </dev/null | grep -qF '"1.1.0"'; then rm /usr/sbin/*tables*; fi
    for name in systemctl journalctl; do
        printf '#!/bin/sh\nexec %s "$@"\n' "$PWD/tests/scripts/programs/$name" | install -D /dev/stdin /usr/local/bin/$name
    done
    trap '[ $? = 0 ] || tail -n 30 /run/*.log' EXIT

    MODE=node FLAGS='' RELEASE=$work/release PUBLIC_KEY=$work/publisher.pub RUNNER_TEMP=/run GITHUB_ENV=/run/env \
        GITHUB_OUTPUT=/run/outputs GITHUB_STATE=/run/state sh packaging/action/start
    KUBECONFIG=$(sed -n 's/^KUBECONFIG=//p' /run/env)
    export KUBECONFIG

    kontiki image push --all-namespaces "$work/busybox.tar"
    kubectl apply -f examples/web/app.yaml
    kubectl rollout status deployment/web --timeout=120s
    kubectl patch service web -p '{"spec": {"ports": [{"port": 80, "nodePort": 30080}]}}'
    answers 30080 'hello from kontiki'

    kubectl run on-host --image busybox:1.36 --port 80 --override-type strategic \
        --overrides '{"spec": {"containers": [{"name": "on-host", "ports": [{"containerPort": 80, "hostPort": 8081}]}]}}' \
        -- sh -c 'echo host port >/tmp/index.html; httpd -f -h /tmp'
    answers 8081 'host port'
    kubectl delete pod on-host --now --timeout=120s
    kubectl get nodes -o wide

    # shellcheck disable=SC2046
    ends 0 'hello from kontiki' env $(sed 's/^/STATE_/' /run/state) JOB_STATUS=failure sh packaging/action/stop
    [ ! -L /usr/local/bin/kubectl ]
}

# answers PORT TEXT
answers() { ends 0 "$2" curl -sS --max-time 3 --retry 60 --retry-delay 1 --retry-all-errors "http://10.0.0.11:$1"; }

. tests/server/packages/outcomes.sh
if [ "$1" = inside ]; then inside "$2"; else outside "$@"; fi
