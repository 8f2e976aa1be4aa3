#!/bin/bash
# The hosts that people have: profiles.sh PROFILE STEP FOLDER. It runs on a machine of machine.sh, and both hosts of a cluster
# share FOLDER. A profile has the function PROFILE, which sets a host up, and may have these:
#   PROFILE_api     opens the port of the API on the server, which is all that the administrator does
#   PROFILE_unfit   makes the agent's host unfit, and PROFILE_fit follows the advice of the message
#   PROFILE_reload  reloads the firewall and the network managers
#   PROFILE_holds   checks the host while the cluster runs
# A name with a suffix is a variant, and has the functions of the profile before it.
# shellcheck disable=SC2317,SC2329
set -Eeuo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND"; tail -n 15 /run/*.log; [ ! -e $KUBECONFIG ] || kubectl get nodes,pods -o wide' ERR
. tests/scripts/wait.sh
profile=${1%_*} variant=${1#*_} shared=$3
export KUBECONFIG=/etc/kontiki/kubeconfig PATH=$PATH:/usr/sbin:/sbin
plugins=/usr/lib/cni
[ -e $plugins/bridge ] || plugins=/opt/cni/bin

# --- Debian, as it is installed, or with a ruleset of its administrator.

debian() {
    [ "$variant" = nftables ] || return 0
    cat >/etc/nftables.conf <<END
flush ruleset
table inet filter {
  chain input {
    type filter hook input priority filter; policy drop;
    ct state established,related accept
    iif lo accept
    tcp dport 6443 accept
    counter reject
  }
  chain forward { type filter hook forward priority filter; policy drop; }
}
END
    nft -f /etc/nftables.conf
    touch "$shared/closed"
}
debian_unfit() {
    mount --bind -o ro /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv4/ip_forward
    refuses '*cannot set /proc/sys/net/ipv4/ip_forward: Read-only*fix: run the node as root with a writable*'
}
debian_fit() { umount /proc/sys/net/ipv4/ip_forward; }
debian_reload() {
    if [ "$variant" = nftables ]; then nft -f /etc/nftables.conf; else nft flush ruleset; fi
    ip link delete cni0
    ip route flush proto 107
    unprepare
}

# --- Ubuntu: ufw, the stub of systemd-resolved, and systemd-networkd with a file for all devices. The network is that of a cloud.

ubuntu() {
    unpack ufw
    move_plugins /opt/cni/bin
    cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw/
    # These settings would include those of the kernel that all namespaces share.
    sed -i 's/^IPT_SYSCTL=.*/IPT_SYSCTL=/; s/^IPT_MODULES=.*/IPT_MODULES=/' /etc/default/ufw
    sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' /etc/ufw/ufw.conf
    ufw --force enable
    echo 'nameserver 127.0.0.53' >/run/stub
    mount --bind /run/stub /etc/resolv.conf
    echo --cni vxlan >/run/flags
    touch "$shared/closed"
    [ -x /lib/systemd/systemd-networkd ] || return 0
    bus
    install -d -o systemd-network -g systemd-network /run/systemd/netif
    printf '[Match]\nName=eth0\n[Network]\nLinkLocalAddressing=no\nKeepConfiguration=yes\n' >/etc/systemd/network/10-eth0.network
    printf '[Match]\nName=!lo\n[Network]\nAddress=192.0.2.9/32\n' >/etc/systemd/network/99-all.network
    daemon networkd /lib/systemd/systemd-networkd
    shows '*eth0*configur*' networkctl list eth0
}
ubuntu_api() { ufw allow 6443/tcp; }
ubuntu_reload() {
    ufw reload
    [ -e /run/networkd.pid ] || return 0
    end networkd
    daemon networkd /lib/systemd/systemd-networkd
    shows '*eth0*configur*' networkctl list eth0
}
ubuntu_holds() {
    [ -e /run/networkd.pid ] || return 0
    shows '*cni0*unmanaged*' networkctl list cni0
    shows '*kontiki-vxlan*unmanaged*' networkctl list kontiki-vxlan
    shows '' ip -o address show to 192.0.2.9
}

# --- Beside Docker: its containerd has no CRI, and it drops forwarded packets.

docker() {
    [ "$variant" != legacy ] || for program in iptables iptables-save; do ln -s "$(command -v xtables-legacy-multi)" /usr/local/sbin/$program; done
    echo 'disabled_plugins = ["cri"]' >/etc/containerd/config.toml
    daemon containerd containerd
    ip link add docker0 type bridge
    ip address add 172.17.0.1/16 dev docker0
    iptables -N DOCKER-USER
    docker_reload
}
docker_reload() {
    iptables -F FORWARD
    iptables -P FORWARD DROP
    iptables -A FORWARD -j DOCKER-USER
    iptables -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    iptables -A FORWARD -i docker0 -j ACCEPT
}

# --- RHEL: firewalld, NetworkManager, and the plugins in /usr/libexec.

rhel() {
    unpack firewalld
    move_plugins /usr/libexec/cni
    bus
    [ "$variant" != iptables ] || sed -i 's/^FirewallBackend=.*/FirewallBackend=iptables/' /etc/firewalld/firewalld.conf
    # The server's port is open from the beginning.
    [ "$(hostname)" != server ] || sed 's|</zone>|<port port="6443" protocol="tcp"/></zone>|' /usr/lib/firewalld/zones/public.xml \
        >/etc/firewalld/zones/public.xml
    mkdir -p /etc/NetworkManager/conf.d /var/lib/NetworkManager
    printf '[main]\nplugins=keyfile\nno-auto-default=*\ndns=none\nhostname-mode=none\nauth-polkit=false\n[keyfile]\nunmanaged-devices=interface-name:eth0\n' \
        >/etc/NetworkManager/conf.d/10-host.conf
    daemon manager NetworkManager --debug
    daemon firewalld firewalld --nofork --nopid --log-target console
    shows '*eth0*' nmcli device
    shows running firewall-cmd --state
    spare
    touch "$shared/closed"
}
# A setting that is not permanent, and that the reloads of the node have to keep.
spare() { [ "$(hostname)" != server ] || firewall-cmd --zone work --change-interface spare0; }
rhel_unfit() {
    firewall-cmd --zone public --add-port 8080/tcp
    refuses '*would change its running settings (ports of public: 8080/tcp)*fix: keep the running settings*'
    shows yes firewall-cmd --zone public --query-port 8080/tcp
}
rhel_fit() { firewall-cmd --reload; }
rhel_reload() {
    # The node stands still, so the files alone have to keep the firewall open.
    kill -STOP "$(cat /run/kontiki.pid)"
    if [ "$(hostname)" = server ]; then
        firewall-cmd --reload
        spare
    else
        end firewalld
        daemon firewalld firewalld --nofork --nopid --log-target console
    fi
    shows '*10.244.0.0/16*' firewall-cmd --policy kontiki-forward --list-rich-rules
    kill -CONT "$(cat /run/kontiki.pid)"
}
rhel_holds() {
    shows '*cni0:unmanaged*' nmcli -t -f DEVICE,STATE device
    shows '*eth0:unmanaged*' nmcli -t -f DEVICE,STATE device
    shows '' sh -c 'nmcli -t -f DEVICE,STATE device | grep ^veth | grep -v unmanaged'
    [ "$(hostname)" != server ] || shows work firewall-cmd --get-zone-of-interface spare0
}

# --- The steps.

setup() {
    unprepare
    : >/run/flags
    "$profile"
}
setup_server() {
    setup
    hook api
    state >/run/before
    # shellcheck disable=SC2046
    kontiki install server $(cat /run/flags)
    cp /var/lib/kontiki/server/agent-token "$shared/token"
    cp $KUBECONFIG "$shared/kubeconfig"
    echo "$ADDRESS" >"$shared/address"
}
setup_agent() {
    setup
    state >/run/before
}

join() {
    if declare -F "${profile}_unfit" >/dev/null; then
        hook unfit
        hook fit
    fi
    install_agent
    import
}
# shellcheck disable=SC2046
install_agent() { kontiki install agent --join "https://$(cat "$shared/address"):6443" --token-file "$shared/token" $(cat /run/flags) "$@"; }

# refuses PATTERN: the check fails with this cause and fix, and so does the node of an administrator who ignores the check.
refuses() {
    local output code=0
    output=$(kontiki check agent 2>&1) || code=$?
    # shellcheck disable=SC2053
    [[ $code = 4 && $output == *FAIL$1 ]] || { echo "$code: $output" && false; }
    install_agent --no-check --no-start
    systemctl start kontiki-containerd
    systemctl start kontiki
    shows "False $1" kubectl --kubeconfig "$shared/kubeconfig" get node agent \
        -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status} {.status.conditions[?(@.type=="Ready")].message}'
}

deploy() {
    import
    site near server
    site client server
}
# site NAME NODE: a pod and a Service that answer with their name.
site() {
    shows '*default*' kubectl get serviceaccounts
    kubectl run "$1" --image busybox:1.36 --port 80 --expose \
        --overrides '{"spec": {"nodeName": "'"$2"'", "terminationGracePeriodSeconds": 0}}' \
        -- sh -c "mkdir /w; echo $1 >/w/index.html; trap exit TERM; httpd -f -h /w & wait"
}
import() {
    # shellcheck disable=SC2016
    shows 'imported' sh -c 'ctr -a /run/kontiki-containerd/containerd.sock -n k8s.io images import "$0" >/dev/null && echo imported' \
        "$KONTIKI_CACHE/images/busybox.tar"
}

works() {
    [ -e /run/reloaded ] || site far agent
    ask() { kubectl exec "$1" -- timeout 2 wget -qO- "$2"; }
    shows near ask client near
    shows far ask client far
    shows far ask client "$(kubectl get pod far -o 'jsonpath={.status.podIP}')"
    # The server calls the other node, and a pod on it.
    shows near ask far near
    shows far kubectl get --request-timeout 2s --raw /api/v1/namespaces/default/pods/far:80/proxy/
    [ ! -e "$shared/closed" ] || publish
    hook holds
}
# A pod reaches a port that the firewall of its host closes only if an object publishes it there.
publish() {
    local health=http://$ADDRESS:10256/healthz
    if [ ! -e /run/reloaded ]; then
        ! ask client "$health" || exit 1
        kubectl create -f - <<<"{\"apiVersion\": \"discovery.k8s.io/v1\", \"kind\": \"EndpointSlice\", \"metadata\": {\"name\": \"health\"},
            \"addressType\": \"IPv4\", \"endpoints\": [{\"addresses\": [\"$ADDRESS\"]}], \"ports\": [{\"port\": 10256}]}"
    fi
    shows '*lastUpdated*' ask client "$health"
}

reload() {
    hook reload
    touch /run/reloaded
}

# The firewall still refuses the other ports, even to a host of the cluster.
stays_closed() {
    probe() { curl -s --noproxy '*' -m "$1" -o /dev/null "http://$(cat "$shared/address"):10256/healthz" && echo open || echo closed; }
    if [ -e "$shared/closed" ]; then [ "$(probe 2)" = closed ]; else shows open probe 10; fi
    hook holds
}

leave() {
    kontiki uninstall --yes
    shows "$(cat /run/before)" state
    shows '' sh -c 'nft list ruleset 2>&1 | grep -i "kontiki\|10\.244\."; find /etc -iname "*kontiki*"'
}

# --- Tools.

hook() { if declare -F "${profile}_$1" >/dev/null; then "${profile}_$1"; fi; }

# What the uninstallation has to restore.
state() {
    iptables-save | sed -n 's/ \[.*//; /^-A\|DROP/p' | sort
    nft --stateless list table inet filter 2>/dev/null || true
    ip -brief link | cut -d ' ' -f 1
    ip -4 route show table all | grep -v '^local \|^broadcast ' | sort
    ip rule
}

# The settings of a host on which nothing has run.
unprepare() {
    echo 0 >/proc/sys/net/ipv4/ip_forward
    [ ! -e /proc/sys/net/bridge ] || echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables
}

# unpack NAME: adds the files of packages to this machine.
unpack() {
    mkdir -p /run/usr/{changes,work,local}
    mount --bind /usr/local /run/usr/local
    mount -t overlay overlay -o "lowerdir=$KONTIKI_CACHE/hosts/$1/usr:/usr,upperdir=/run/usr/changes,workdir=/run/usr/work" /usr
    mount --bind /run/usr/local /usr/local
    cp -R "$KONTIKI_CACHE/hosts/$1/etc/." /etc/
}

move_plugins() {
    [ "$1" != "$plugins" ] || return 0
    mkdir -p "$1"
    mount --bind "$plugins" "$1"
    mount -t tmpfs tmpfs "$plugins"
}

# A system bus of this machine, which starts no services by itself.
bus() {
    mkdir -p /run/dbus
    cat >/run/bus.conf <<END
<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen><auth>EXTERNAL</auth>
<policy context="default"><allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>
END
    dbus-daemon --config-file /run/bus.conf --fork --nopidfile
}

# daemon NAME COMMAND…: starts a service. It sees the devices of this machine in a /sys that is read-only, and so needs no udev.
daemon() {
    # shellcheck disable=SC2016
    setsid unshare --mount sh -c 'mount -t sysfs -o ro sysfs /sys && exec "$@"' - "${@:2}" >>"/run/$1.log" 2>&1 </dev/null &
    echo $! >"/run/$1.pid"
}
end() {
    kill "$(cat "/run/$1.pid")"
    # Nothing reaps the process, but a zombie has no command line.
    shows '' sh -c "tr -d '\\0' 2>/dev/null </proc/$(cat "/run/$1.pid")/cmdline"
}

"$2"
