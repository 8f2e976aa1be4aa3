#!/bin/sh
# The node image in Docker, with cgroup v2, systemd, AppArmor, and a kernel whose modules are not loaded yet.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh
# shellcheck source=tests/container/steps.sh
. /story/steps.sh
export DOCKER_DATA=/var/lib/docker PATIENCE=300

[ -e /sys/fs/cgroup/cgroup.controllers ] || fail "the machine has no cgroup v2"
for name in start_docker create_network image_alone_runs_the_example pod_has_limits_and_a_volume pods_resolve_names_of_docker \
    survives_a_new_address volume_has_the_cluster; do
    step $name
    $name </dev/null
done
