#!/bin/sh
# Stops the service before the program is removed, but not before an upgrade. `kontiki uninstall` also removes pods and data.
set -eu
case ${1:-} in
    upgrade | 1) exit 0 ;;
esac
if [ -e /etc/systemd/system/kontiki.service ] && command -v systemctl >/dev/null 2>&1; then
    systemctl disable --now kontiki || true
    rm -f /etc/systemd/system/kontiki.service
    echo "The data in /var/lib/kontiki and the pods of this host remain." >&2
fi
