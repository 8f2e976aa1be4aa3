#!/bin/sh
# The scenarios of the stage `packets` on local clusters in IPVS mode, on Debian 13. KONTIKI_TEST_FOCUS selects tests by name.
# KONTIKI_TEST_ADD_ON selects a script of tests/nodes/scenarios/addons instead, with its files from the folder PROJECTS.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

report() { :; }

dpkg --install /story/kontiki.deb >/dev/null
export KONTIKI=/usr/bin/kontiki KONTIKI_CACHE=/story/cache KONTIKI_SKIPS=/story/skipped KONTIKI_TEST_PROXY_MODE=ipvs PAUSE
if [ -n "${KONTIKI_TEST_ADD_ON:-}" ]; then
    export PROJECTS=/story/projects
    KONTIKI_TEST_FOCUS=scenarios::addons::$(echo "$KONTIKI_TEST_ADD_ON" | tr - _)
fi
# shellcheck disable=SC2086
./nodes --test-threads 1 --color never --nocapture ${KONTIKI_TEST_FOCUS:-scenarios::network_} 2>&1 | tee output
grep -q '^test result: ok. [1-9]' output || fail "a scenario has failed"
[ ! -s skipped ] || fail "$(cat skipped)"
