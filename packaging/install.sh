#!/bin/sh
# Installs kontiki from this folder:
#   sudo ./install.sh                                   only the program, as /usr/local/bin/kontiki
#   sudo ./install.sh server [FLAGS of kontiki install server]
#   sudo ./install.sh agent --join https://HOST:6443 --token-file FILE
set -eu
here=$(cd "$(dirname "$0")" && pwd)
fail() {
    echo "error: $1" >&2
    echo "  fix   $2" >&2
    exit "$3"
}

case ${1:-} in
    '' | server | agent) ;;
    *) fail "unknown argument: $1" "usage: install.sh [server | agent] [FLAGS]" 2 ;;
esac
[ "$(id -u)" = 0 ] || fail "the installation needs root" "sudo $0 $*" 8
# Fails if the C library is too old, or the program is for another processor.
"$here/kontiki" version >/dev/null ||
    fail "the program does not run on this host" "use Debian 12, Ubuntu 22.04 or newer, and the archive for $(uname -m)" 4
if [ $# -gt 0 ]; then
    # Copies the program, and writes the service and its configuration.
    exec "$here/kontiki" install "$@"
fi
mkdir -p /usr/local/bin
cp "$here/kontiki" /usr/local/bin/.kontiki.next
chmod 755 /usr/local/bin/.kontiki.next
mv /usr/local/bin/.kontiki.next /usr/local/bin/kontiki
echo "installed /usr/local/bin/kontiki; start a server with: sudo kontiki install server"
