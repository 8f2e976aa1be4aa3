#!/bin/sh
# The judge of tests/proxy compares IPVS mode with nftables mode. KONTIKI_TEST_SEEDS selects the seeds, and KONTIKI_TEST_IDLE the
# seconds for which connections stay idle. With KONTIKI_TEST_KUBE_PROXY, it also compares them with kube-proxy.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

report() { :; }

modprobe br_netfilter
# The default seeds have the address of a node in a foreign status, one in each address family.
python3 judge package/usr/bin/kontiki /story/policies --seeds "${KONTIKI_TEST_SEEDS:-6..7}" --idle "${KONTIKI_TEST_IDLE:-1020}" \
    ${KONTIKI_TEST_KUBE_PROXY:+--kube-proxy /story/kube-proxy}
