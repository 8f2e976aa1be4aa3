#!/bin/sh
# The container of the workflow `test` on cgroup v2, and then the job `install` of the workflow `release` beside Docker.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh
# shellcheck source=tests/workflows/steps.sh
. /story/steps.sh
export JOB=/story/job OPTIONS="$KONTIKI_TEST_OPTIONS" PATIENCE=300

# action FILE STATUS: runs a step of the action with the variables of the runner.
action() {
    # shellcheck disable=SC2046
    plainly env INPUT_MODE=node INPUT_FLAGS= INPUT_RELEASE=release INPUT_PUBLIC-KEY= "INPUT_JOB-STATUS=$2" RUNNER_TEMP=/run \
        GITHUB_ENV=/run/env GITHUB_OUTPUT=/run/outputs GITHUB_STATE=/run/state $(sed 's/^/STATE_/' /run/state) \
        /opt/node/ld-linux-x86-64.so.2 --library-path /opt/node /opt/node/node "$JOB/checkout/packaging/action/$1"
}

[ -e /sys/fs/cgroup/cgroup.controllers ] || fail "the machine has no cgroup v2"
dockerd --storage-driver overlay2 >docker.log 2>&1 &
eventually docker info

# Each step gets a new container, because each empties the top cgroup.
for name in tests_get_controllers a_cluster_runs_a_pod_with_limits; do
    step $name
    # shellcheck disable=SC2119
    start_job
    $name </dev/null
    end_job
done

step "the action installs the archive"
: >/run/state
action main.cjs success
shows '* Ready *' env "$(cat /run/env)" kubectl get nodes

step "its last step prints the logs, and uninstalls"
action post.cjs failure >printed
grep -A3 '^::group::' printed
grep -q 'kontiki\[' printed || fail "the log of Kontiki is missing"
[ ! -e /var/lib/kontiki/server ] && [ ! -e /etc/systemd/system/kontiki.service ] || fail "Kontiki is still installed"
