#!/bin/bash
# The parts of upgrade.sh in which system-upgrade-controller upgrades the hosts with the Plan of examples/addons. The test uses SSH
# only to look at the hosts and to plant a fault; the Jobs have no key.
# PROJECTS/system-upgrade-controller has the release manifest system-upgrade-controller.yaml and the static program of that name.
# shellcheck disable=SC2154

in_order=(alone second third worker)

upgrades() { kubectl -n system-upgrade "$@"; }
plan_field() { upgrades get plan kontiki -o "jsonpath={$1}"; }
job_logs() { upgrades logs -l "upgrade.cattle.io/node=$1" --tail=-1; }
services() { for host in "$@"; do on "$host" cat /run/kontiki.pid; done; }
is_complete() { PATIENCE=280 shows True plan_field '.status.conditions[?(@.type=="Complete")].status'; }

apply_plan() {
    sed -e 's|image: .*|image: example.com/kontiki-upgrade|' -e "s|version: .*|version: $(<"$shared/version")|" \
        examples/addons/upgrade-plan.yaml | kubectl apply -f -
}

publish_image() {
    kubectl create namespace system-upgrade --save-config
    kontiki version | awk 'NR == 1 {print $2}' >"$shared/version"
    sh packaging/build --fast --no-runtime --binary "$shared/new/kontiki" --output "$shared/package"
    kontiki image push -n system-upgrade "$shared"/package/*.upgrade.oci.tar --name "example.com/kontiki-upgrade:$(<"$shared/version")"
    rm -r "$shared/package"

    # Debian's rpm has its database in the home directory, which differs in a pod.
    on second "mkdir -p /etc/rpm && echo %_dbpath \$HOME/.rpmdb >/etc/rpm/macros"

    # systemd starts a service outside the cgroup of the pod that asks for it, and so must the program that stands for systemctl.
    for host in "${in_order[@]}"; do
        on "$host" 'cat >/usr/local/sbin/systemctl && chmod +x /usr/local/sbin/systemctl' <<END
#!/bin/sh
for group in /sys/fs/cgroup/init /sys/fs/cgroup/*/init; do [ ! -d \$group ] || echo \$\$ >\$group/cgroup.procs; done
exec env -i PATH=$PATH KONTIKI_OFFLINE=1 /usr/local/faults/systemctl "\$@"
END
    done
}

install_controller() {
    local published=$PROJECTS/system-upgrade-controller image
    image=$(grep -m 1 -oE 'rancher/system-upgrade-controller:\S+' "$published/system-upgrade-controller.yaml")
    install -D "$published/system-upgrade-controller" "$shared/controller/controller"
    python3 examples/images/mkimage.py "$shared/controller.tar" "docker.io/$image" "$shared/controller" --level 0 --entrypoint /controller
    kontiki image push -n system-upgrade "$shared/controller.tar"

    kubectl apply -f "$published/system-upgrade-controller.yaml"
    upgrades rollout status deployment/system-upgrade-controller --timeout=200s
    eventually kubectl get plans -A
}

stop_at_failure() {
    services third worker >"$shared/services"
    on second touch /run/refuse
    apply_plan
    PATIENCE=280 shows '*cannot upgrade server second*runs the previous program again*' job_logs second
    on second rm /run/refuse

    # The controller repeats the Job, which restarts nothing.
    local service
    service=$(services second)
    shows '*has failed, and is not repeated*runs the previous program again*' job_logs second
    [ "$(services second)" = "$service" ]

    run new alone
    run old second third worker
    services third worker | diff "$shared/services" -
    shows 'waiting for the Job of server second' job_logs third
    shows 'waiting for the Job of server third' job_logs worker
    kontiki backup verify /var/backups/kontiki-upgrade
    kontiki status || true
}

continue_plan() {
    local service
    service=$(services alone)
    upgrades delete plan kontiki
    apply_plan
    is_complete

    run new "${in_order[@]}"
    recorded "$(<"$shared/version")" second
    recorded "$(<"$shared/version")" worker
    [ "$(services alone)" = "$service" ]
    [ "$(container)" = "$(cat "$shared/container")" ]

    # Each host has begun only after the one before it had finished. All share the clock of this machine.
    for host in "${in_order[@]}"; do
        on "$host" 'cd /usr/local/lib/kontiki-upgrade && stat --format %.3Y previous/id running'
    done | sort --check --numeric-sort
}

# A host that has the release is not restarted when it gets a Job again.
repeat_plan() {
    services "${in_order[@]}" >"$shared/services"
    on worker mv /usr/local/lib/kontiki-upgrade{,.away}
    upgrades delete plan kontiki
    upgrades delete jobs --all --cascade=foreground
    kubectl label nodes third worker plan.upgrade.cattle.io/kontiki-
    apply_plan
    shows "*node worker runs kontiki $(<"$shared/version")" job_logs worker
    is_complete
    services "${in_order[@]}" | diff "$shared/services" -
    on worker mv --no-target-directory /usr/local/lib/kontiki-upgrade{.away,}
}

undo_plan() {
    gives 0 '4 of 4 hosts run their previous program' rollback
    run old "${in_order[@]}"
    [ "$(container)" = "$(cat "$shared/container")" ]
}
