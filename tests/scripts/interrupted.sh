#!/bin/bash
# Kills `kontiki local` at its steps: interrupted.sh KONTIKI [--offline]. The next command must succeed. It runs in the repository,
# as root. Without --offline, the cluster has more steps, for a way out that leads only into the namespace of this script.
#
# By default, one creation is killed several times. With KONTIKI_FULL, a new creation or deletion is killed before each program
# that it starts.
set -euo pipefail
[ -n "${IS_ISOLATED:-}" ] || IS_ISOLATED=yes exec unshare --net --mount bash "$0" "$@"
. tests/scripts/wait.sh
kontiki=$1 offline=${2:-} name=killed-$$ work=$(mktemp -d)
export XDG_DATA_HOME=$work/home PATH=$PATH:/usr/sbin:/sbin
creation=(create --timeout 300 ${offline:+--offline})
folder=$XDG_DATA_HOME/kontiki/$name
trap '"$kontiki" local delete -q $name; rm -rf --one-file-system "$work"' EXIT
mount -t tmpfs tmpfs /run
ip link set lo up
echo 0 >/proc/sys/net/ipv4/ip_forward

# Each stand-in notes its call, and kills the command and its children if the calls now match the file `moment`.
mkdir "$work/bin"
for program in ip iptables mount nsenter sh umount unshare; do
    install /dev/stdin "$work/bin/$program" <<END
#!/bin/sh
if [ "\$(readlink /proc/self/ns/pid)" = '$(readlink /proc/self/ns/pid)' ]; then
    echo "$program \$*" | sed -n 1p >>$work/calls
    if grep -n '' $work/calls | grep -Ef $work/moment >/dev/null; then kill -s KILL -- "-\$(cat $work/job)"; fi
fi
exec $(command -v $program) "\$@"
END
done

# begin MOMENT VERB…: starts a command that is killed when a line NUMBER:CALL matches MOMENT.
begin() {
    echo "$1" >"$work/moment"
    : >"$work/calls"
    # shellcheck disable=SC2016
    PATH=$work/bin:$PATH setsid /bin/sh -c 'echo $$ >"$0"; exec "$@"' "$work/job" "$kontiki" local "${@:2}" -q $name >/dev/null &
}

# killed MOMENT VERB…: fails if the command ends before that moment.
killed() {
    local code=0
    begin "$@"
    wait $! 2>/dev/null || code=$?
    : >"$work/moment"
    [ $code = 0 ] || [ $code = 137 ] || { echo "before $1, $2 has failed" >&2 && exit 1; }
    [ $code = 137 ]
}

killed_while_the_host_starts() {
    begin never "${creation[@]}"
    eventually test -s "$folder/server-0/kontiki.pid"
    kill -s KILL $! || true
    wait $! 2>/dev/null || true
}

create() { "$kontiki" local "${creation[@]}" -q $name >/dev/null; }

is_whole() {
    [ "$("$kontiki" local exec server-0 --name $name -- findmnt -no FSTYPE /)" = overlay ]
    shows '*True*' "$kontiki" get node server-0 --local $name -o yaml
    shows '10.244.0.0/24 via 172.30.0.1 *' ip -n kontiki-$name route show 10.244.0.0/24
    [ -n "$offline" ] || shows 'default via 169.254.1.1 *' ip -n kontiki-$name route show default
    shows 2 pgrep -cf "^$kontiki local (host|balancer) --name $name"
}

leaves_nothing() {
    "$kontiki" local delete -q $name
    shows '' find "$XDG_DATA_HOME/kontiki" /run/netns -mindepth 1
    shows '' sh -c 'ip -o link show type veth; iptables-save | grep -e kontiki; find /run -name "*.lock" -name "kontiki*"'
    shows '' pgrep -f "^$kontiki local .*$name"
    shows 0 cat /proc/sys/net/ipv4/ip_forward
}

# The network and the mounts of a host are built side by side, so the fourth moment must come before the end of either.
for moment in ':ip -n .* -batch' ':sh .* balancer' ':mount --make-private' ':nsenter .* sysctl|:mount --rbind /sys' ':mount --rbind /dev'; do
    killed "$moment" "${creation[@]}"
done
[ -n "$offline" ] || killed ':ip .* alias' "${creation[@]}"
killed_while_the_host_starts

# Two jobs take turns.
create &
create
wait $!
is_whole
killed ':ip netns del' delete
leaves_nothing
[ -n "${KONTIKI_FULL:-}" ] || exit 0

step=1
while killed "^$step:" "${creation[@]}"; do
    echo "create, before $(sed -n "${step}p" "$work/calls" | cut -c-100)"
    create
    is_whole
    leaves_nothing
    step=$((step + 1))
done

step=1
while killed "^$step:" delete; do
    echo "delete, before $(sed -n "${step}p" "$work/calls" | cut -c-100)"
    create
    is_whole
    step=$((step + 1))
done
leaves_nothing
