#!/bin/sh
# After an upgrade, the service runs the new program. Containers continue to run.
set -eu
# `kontiki upgrade apply` writes the unit and restarts the service itself.
[ -z "${KONTIKI_NO_RESTART:-}" ] || exit 0
command -v systemctl >/dev/null 2>&1 || exit 0

if systemctl is-active --quiet kontiki 2>/dev/null; then
    systemctl restart kontiki
fi
