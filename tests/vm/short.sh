#!/bin/sh
# Two unprepared hosts with IPVS and VXLAN: the installation, Services, the address of a load balancer, restarts,
# closed firewalls, a NetworkPolicy, and changes of the host.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh
# shellcheck source=tests/vm/restarts.sh
. /story/restarts.sh

is_unprepared
install_hosts '' '--cni vxlan'
start_peers
pods_connect kontiki-vxlan
has_slice
outside_connects
restarts_are_invisible
firewalls_close
isolate
policy_holds
runtime_follows
address_changes
step "done"
