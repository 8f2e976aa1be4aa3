#!/bin/bash
# The upgrade of all hosts: upgrade.sh PART FOLDER [OLD]. It runs on machines of machine.sh, which share FOLDER.
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND"; tail -n 20 /run/*.log | cut -c -300' ERR
. tests/scripts/wait.sh
shared=$2 old=${3:-} program=/usr/local/bin/kontiki
export KUBECONFIG=/etc/kontiki/kubeconfig
PATH=$PATH:$KONTIKI_CACHE/hosts/ssh/usr/bin
ssh="ssh -F $shared/ssh_config"
# The hosts that a package installs, unless they start with the program in OLD.
declare -A formats=([worker]=deb [second]=rpm)
[ -z "$old" ] || formats=()
declare -A addresses=([first]=10.0.0.11 [worker]=10.0.0.12 [second]=10.0.0.13 [third]=10.0.0.14 [spare]=10.0.0.15)
addresses+=([witness]=${addresses[third]} [fresh]=10.0.0.16 [alone]=${addresses[first]})
# The hosts of the long stories. Each machine has a folder with its name.
hosts=(first worker second third spare) servers=(first second third) nodes=(worker second third spare)
[ ! -d "$shared/witness" ] || hosts=(first worker second witness spare) servers=(first second) nodes=(worker second spare)
# The service of a machine has the environment of its caller, so SSH sets these too.
credentials=(AWS_ACCESS_KEY_ID=kontiki AWS_SECRET_ACCESS_KEY=not-a-secret AWS_REGION=test AWS_ENDPOINT=http://10.0.0.11:8333 AWS_ALLOW_HTTP=true)
export "${credentials[@]}"

on() { $ssh "${addresses[$1]}" "${@:2}"; }
# gives CODE PATTERN VERB…: runs a verb of `kontiki upgrade`.
gives() {
    local output code=0
    output=$(kontiki upgrade "${@:3}" --ssh "$ssh" --settle 1s 2>&1) || code=$?
    echo "$output"
    [[ $code == "$1" && $output == *$2* ]]
}
# run SIDE HOST…: the process of the service is the program `old` or `new`.
run() {
    # shellcheck disable=SC2016
    for host in "${@:2}"; do on "$host" cmp '/proc/$(cat /run/kontiki.pid)/exe' "$shared/$1/kontiki" || return; done
}
container() { kubectl get pod lasting -o 'jsonpath={.status.containerStatuses[0].containerID} {.status.containerStatuses[0].state}'; }

# package SIDE VERSION FORMAT FOLDER
package() {
    sed -e "s|\${ARCH}|$(dpkg --print-architecture)|" -e "s|\${VERSION}|$2|" -e "s|\${PROGRAM}|$shared/$1/kontiki|" \
        -e 's|${[A-Z_]*RECOMMENDED}||' -e 's|${DEB_COMPRESSION}|none|' -e 's|${RPM_COMPRESSION}|gzip:0|' packaging/nfpm.yaml >/run/nfpm.yaml
    "$KONTIKI_CACHE/tools/bin/nfpm" package --config /run/nfpm.yaml --packager "$3" --target "$4/"
}
# recorded VERSION HOST: the database has this version, and the files agree with it. The package of dpkg is still held.
recorded() {
    case ${formats[$2]:-} in
        deb) [ "$(on "$2" "dpkg-query --show --showformat '\${Status} \${Version}' kontiki; dpkg --verify kontiki")" = "hold ok installed $1" ] ;;
        rpm) [ "$(on "$2" "rpm --query --queryformat %{VERSION} kontiki; rpm --verify kontiki")" = "$1" ] ;;
        *) return 0 ;;
    esac && on "$2" test ! -e $program
}

# Installs the old program from a package, in a /usr/bin of this machine.
install_package() {
    mkdir /run/{changes,work}
    mount -t overlay overlay -o lowerdir=/usr/bin,upperdir=/run/changes,workdir=/run/work /usr/bin
    # rpm gives scripts its own search path.
    ln -sf /usr/local/faults/systemctl /usr/bin/
    if [ "$1" = deb ]; then
        dpkg --force-unsafe-io --install "$shared"/old/*.deb
        echo kontiki hold | dpkg --set-selections
    else
        echo '{name: system, version: "1", arch: all, provides: [glibc = 2.34, libgcc, /bin/sh]}' >/run/nfpm.yaml
        "$KONTIKI_CACHE/tools/bin/nfpm" package --config /run/nfpm.yaml --packager rpm --target /run/system.rpm
        rpm --install /run/system.rpm "$shared"/old/*.rpm
    fi
}

make_release() {
    mkdir "$shared"/{old,new,release}
    strip -o "$shared/new/kontiki" "$KONTIKI"
    cp "${old:-$shared/new/kontiki}" "$shared/old/kontiki"
    echo old >>"$shared/old/kontiki"
    cp packaging/install.sh "$shared/new/"
    local archive
    archive=kontiki-$(kontiki version | awk 'NR == 1 {print $2}')-$(dpkg --print-architecture).tar.gz
    python3 -c 'import sys, tarfile
with tarfile.open(sys.argv[1], "w:gz", compresslevel=0) as archive: archive.add(sys.argv[2], "kontiki")' "$shared/release/$archive" "$shared/new"
    for format in ${formats[worker]:-} ${KONTIKI_DOCS_FULL:+${formats[second]:-}}; do
        package old 1.0.0 "$format" "$shared/old"
        package new 2.0.0 "$format" "$shared/release"
    done
    (cd "$shared/release" && sha256sum kontiki* >SHA256SUMS)
}

# While /run/refuse exists, the service of this host does not start with the new program at this path.
start_ssh() {
    mkdir -p /run/sshd /usr/local/faults
    cat >/usr/local/faults/systemctl <<END
#!/bin/sh
if [ -e /run/refuse ] && [ "\$*" = "restart kontiki" ] && cmp -s $1 $shared/new/kontiki; then set -- stop kontiki; fi
[ "\$1" != is-active ] || exec kill -0 "\$(cat /run/kontiki.pid)"
exec $(command -v systemctl) "\$@"
END
    chmod +x /usr/local/faults/systemctl
    id sshd >/dev/null 2>&1 || useradd --system sshd
    printf '%s\n' "HostKey $shared/key" "AuthorizedKeysFile $shared/key.pub" 'StrictModes no' 'PasswordAuthentication no' \
        "ListenAddress $ADDRESS" "SetEnv PATH=/usr/local/faults:$PATH KONTIKI_OFFLINE=1 HOME=$HOME ${credentials[*]}" >/run/sshd_config
    LD_LIBRARY_PATH=$(echo "$KONTIKI_CACHE"/hosts/ssh/usr/lib/*-linux-gnu) \
        "$KONTIKI_CACHE/hosts/ssh/usr/sbin/sshd" -f /run/sshd_config -E /run/sshd.log
}

prepare() {
    local join=(--join https://10.0.0.11:6443 --no-check --token-file)
    local image=(--namespace k8s.io images import "$KONTIKI_CACHE/images/busybox.tar") own=/run/kontiki-containerd/containerd.sock
    local format=${formats[$(hostname)]:-} installer=$shared/old/kontiki installed=$program
    if [ -n "$format" ]; then
        install_package "$format"
        installer=/usr/bin/kontiki installed=/usr/bin/kontiki
    fi
    setsid python3 tests/scripts/descriptor_store.py hold /run/kontiki.store >/run/store.log 2>&1 &
    eventually test -S /run/kontiki.store
    case $(hostname) in
        first | alone)
            make_release
            ssh-keygen -q -t ed25519 -N '' -f "$shared/key"
            echo "* $(cat "$shared/key.pub")" >"$shared/known_hosts"
            printf '%s\n' "IdentityFile $shared/key" "UserKnownHostsFile $shared/known_hosts" 'KexAlgorithms curve25519-sha256' \
                'Ciphers aes128-gcm@openssh.com' >"$shared/ssh_config"
            local node=(--no-agent)
            [ "$(hostname)" = first ] || node=()
            "$shared/old/kontiki" install server "${node[@]}" --no-check
            cp /var/lib/kontiki/server/*-token "$shared"
            "$shared/old/kontiki" token create --role witness >"$shared/witness-token"
            ;;
        worker | spare)
            "$installer" install agent "${join[@]}" "$shared/agent-token"
            ;;
        fresh) ;;
        witness) "$installer" install witness "${join[@]}" "$shared/witness-token" ;;
        *) "$installer" install server "${join[@]}" "$shared/join-token" ;;
    esac
    if [ -S $own ]; then ctr --address $own "${image[@]}"; fi
    start_ssh $installed
}

start_pod() {
    kubectl run lasting --overrides='{"spec": {"nodeName": "worker"}}' --image=registry.k8s.io/pause:3.10
    kubectl wait --for=condition=Ready pod/lasting --timeout=120s
    container >"$shared/container"
}

short() {
    gives 7 "server first cannot roll back" rollback
    gives 0 "backup * written*server first upgraded*node worker upgraded*2 of 2 hosts" apply "$shared/release"
    run new first worker
    recorded 2.0.0 worker
}

with_witness() {
    gives 0 'server second upgraded*node worker upgraded*4 of 4 hosts' apply "$shared/release"
    run new first second witness worker
    [ "$(kontiki member list | grep -c ' reachable')" = 3 ]
    gives 0 'witness witness rolled back*hosts run their previous program' rollback
    run old first second witness worker
    [ "$(container)" = "$(cat "$shared/container")" ]
}

refusals() {
    gives 6 'no such host in this cluster: fourth' apply "$shared/release" --skip fourth
    gives 9 'cannot reach node worker with SSH' apply "$shared/release" --host worker=absent@10.0.0.12
    gives 7 'does not identify itself as server second' apply "$shared/release" --host second=10.0.0.14
    (flock 9 && gives 7 'another command is upgrading' apply "$shared/release") 9>/run/kontiki-upgrade.lock
    if [ -z "$old" ]; then
        cp -Rs "$shared/release" /run/part
        sed -i /rpm/d /run/part/SHA256SUMS
        gives 6 'the release has no single package*.rpm' apply /run/part
    fi
    on third systemctl stop kontiki
    gives 7 'server third' apply "$shared/release"
    on third $program install server --no-check
    PATIENCE=300 eventually kontiki upgrade plan
    gives 0 "1  server second*2  server third*3  server first*4  node worker" apply "$shared/release" --dry-run
    on second test ! -e /usr/local/lib/kontiki-upgrade
}

# A host on which the new program does not start returns by itself, and no later host is changed.
package_failure() {
    on second touch /run/refuse
    gives 1 'cannot upgrade server second*runs the previous program again*0 of 4 hosts are upgraded' apply "$shared/release"
    run old second
    recorded 1.0.0 second
    on second rm /run/refuse
    PATIENCE=300 eventually kontiki upgrade plan
}

failure() {
    on third touch /run/refuse
    gives 1 'cannot upgrade server third*runs the previous program again*1 of 4 hosts are upgraded' apply "$shared/release"
    run new second
    run old third first worker
    kontiki backup verify /var/backups/kontiki-upgrade
    on third rm /run/refuse
}

resumption() {
    local process
    process=$(on second cat /run/kontiki.pid)
    # The command and its connections are killed while a host installs.
    setsid kontiki upgrade apply "$shared/release" --ssh "$ssh" --settle 1s &
    until on third cmp -s $program "$shared/new/kontiki"; do kill -0 $!; done
    kill -KILL -- -$!
    python3 -m http.server --bind 127.0.0.1 --directory "$shared" 8000 >/dev/null 2>&1 &
    local url=http://127.0.0.1:8000/release sum
    sum=$(curl -fsS --retry 20 --retry-delay 1 --retry-connrefused $url/SHA256SUMS | sha256sum)
    gives 9 'cannot download*404' apply $url/none --sha256 "${sum%% *}"
    gives 0 "server first upgraded*node worker upgraded*4 of 4 hosts" apply $url --sha256 "${sum%% *}" --kubeconfig "$KUBECONFIG"
    run new first second third worker
    recorded 2.0.0 second
    recorded 2.0.0 worker
    gives 0 '4 of 4 hosts' apply "$shared/release"
    [ "$(on second cat /run/kontiki.pid)" = "$process" ]
    # The way back also works with a server that is down.
    on third systemctl stop kontiki
}

back() {
    # No server can read this record, so it stays like that of a restore that has not ended.
    local journal=kontiki-volume-operation-journal-stuck
    kubectl -n kube-system create configmap $journal
    kubectl -n kube-system label configmap $journal kontiki.local/journal=stuck
    gives 5 "a restore or an undelete has not ended*$journal" rollback --timeout 5s
    kubectl -n kube-system delete configmap $journal

    gives 0 "node worker rolled back*server first rolled back*hosts run their previous program" rollback
    run old first worker ${KONTIKI_DOCS_FULL:+second third}
    [ "$(container)" = "$(cat "$shared/container")" ]
    recorded 1.0.0 worker
    [ -n "${KONTIKI_DOCS_FULL:-}" ] && [ -z "$old" ] || return 0
    # The package manager can upgrade what the way back has installed, and the service follows it.
    recorded 1.0.0 second
    on second rpm --upgrade "$shared"/release/*.rpm
    on worker dpkg --install "$shared"/release/*.deb
    eventually run new second worker
}

. tests/nodes/docs/upgrade_clients.sh
. tests/nodes/docs/upgrade_defaults.sh
. tests/nodes/docs/upgrade_load.sh
. tests/nodes/docs/upgrade_plan.sh
"$1"
