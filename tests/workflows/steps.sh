# The steps in the container of a job, for `run` and for tests/vm/workflows.sh. The caller has sourced wait.sh, and Docker has the
# image `job`. JOB is a folder with `home`, `checkout` and `supplied`, and OPTIONS are those of the workflow.
# shellcheck shell=dash
in_job() { docker exec --workdir /__w/kontiki job "$@"; }
kubectl_in_job() { in_job /supplied/kubectl --kubeconfig /tmp/kontiki/local/kubeconfig "$@"; }

# start_job OPTION…: as the runner does it.
start_job() {
    # shellcheck disable=SC2086
    docker run --detach --name job $OPTIONS --env HOME=/github/home --volume "$JOB/home:/github/home" \
        --volume "$JOB/checkout:/__w/kontiki" --volume "$JOB/supplied:/supplied:ro" "$@" job tail -f /dev/null >/dev/null
}

end_job() { docker rm --force --volumes job >/dev/null; }

a_cluster_on_the_overlay_is_refused() {
    shows '*is on an overlay*' in_job env XDG_DATA_HOME=/var/lib /supplied/kontiki local create --offline
}

a_cluster_runs_a_pod_with_limits() {
    in_job env XDG_DATA_HOME=/tmp /supplied/kontiki local create --offline --timeout 600 --image /supplied/busybox.tar
    eventually kubectl_in_job run web --image busybox:1.36 --port 80 --expose --override-type strategic \
        --overrides '{"spec": {"containers": [{"name": "web", "resources": {"limits": {"memory": "32Mi"}}}]}}' -- httpd -f -h /etc
    shows 33554432 kubectl_in_job exec web -- \
        sh -c 'cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes'
    shows web kubectl_in_job exec web -- timeout 5 wget -q -O- http://web.default.svc.cluster.local/hostname
    in_job env XDG_DATA_HOME=/tmp /supplied/kontiki local delete
}

# Tests of installations and of the node agent create their cgroups without `kontiki local`.
tests_get_controllers() {
    in_job sh .ci/deps node
    in_job sh -ec 'mkdir /sys/fs/cgroup/test; grep -w memory /sys/fs/cgroup/test/cgroup.controllers; rmdir /sys/fs/cgroup/test'
}
