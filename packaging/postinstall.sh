#!/bin/sh
# After an upgrade, the service runs the new program. Containers continue to run.
set -eu
# `kontiki upgrade apply` restarts the service itself.
[ -z "${KONTIKI_NO_RESTART:-}" ] || exit 0
if command -v systemctl >/dev/null 2>&1 && systemctl is-active --quiet kontiki 2>/dev/null; then
    systemctl restart kontiki
fi
