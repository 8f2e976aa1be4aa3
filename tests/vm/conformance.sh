#!/bin/sh
# Upstream's conformance tests of sig-network on both hosts, with IPVS and VXLAN. KONTIKI_TEST_FOCUS selects other tests, and
# KONTIKI_TEST_SKIP leaves some out; both are regular expressions.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

is_unprepared
install_hosts '' '--cni vxlan'
run_suite --procs=4 --focus="${KONTIKI_TEST_FOCUS:-sig-network.*\[Conformance\]}" --skip="${KONTIKI_TEST_SKIP:-^$}"
