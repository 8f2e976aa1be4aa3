#!/bin/sh
# After an upgrade, the service runs the new program. Containers continue to run.
set -eu
# `kontiki upgrade apply` writes the unit and restarts the service itself.
[ -z "${KONTIKI_NO_RESTART:-}" ] || exit 0
command -v systemctl >/dev/null 2>&1 || exit 0

# The unit of version 0.4.0 or older lacks these lines of examples/service/kontiki.service.
unit=/etc/systemd/system/kontiki.service
if grep -qs '^ExecStart=/usr/bin/kontiki ' $unit && ! grep -q '^FileDescriptorStoreMax=' $unit; then
    sed -i "/^ExecStart=/i\\
FileDescriptorStoreMax=1024\\
NotifyAccess=exec\\
ExecStartPre=-/bin/sh -c '/usr/bin/kontiki takes-sockets 2>/dev/null || exec systemd-notify FDSTOREREMOVE=1 FDNAME=listener'" $unit
    systemctl daemon-reload || true
fi

if systemctl is-active --quiet kontiki 2>/dev/null; then
    systemctl restart kontiki
fi
