#!/bin/sh
# Plays packaging/install.sh on a throwaway machine. /mnt has a release with a container runtime, `programs`,
# and the action for GitHub.
set -eu
[ -e /mnt/SHA256SUMS ] && [ -d /mnt/programs ] || exit 1
export PATH=/mnt/programs:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin no_proxy=127.0.0.1

# shellcheck source=tests/server/packages/outcomes.sh
. /mnt/outcomes.sh

# called CALLS: these were the calls of the imitated programs since the last time, separated by semicolons.
called() {
    calls=$(paste -sd';' /run/calls) && : >/run/calls
    [ "$calls" = "$1" ] || { printf 'wanted: %s\ngot: %s\n' "$1" "$calls" && exit 1; }
}
# imitate FILE: a program that records its words without options, and fails if /run/offline exists or a word is
# in /run/unknown.
imitate() {
    cat >"$1" <<'END'
#!/bin/sh
case "$*" in version | *--dry-run) exit ;; esac
printf '%s\n' "${0##*/}" "$@" | grep -v '^-\|::' | paste -sd' ' >>/run/calls
if printf '%s\n' "$@" | grep -qxFf /run/unknown; then exit 1; fi
[ ! -e /run/offline ] || [ "${0##*/}" = kontiki ]
END
    chmod +x "$1"
}
forget() { for name in "$@"; do rm -f "/usr/bin/$name" "/usr/sbin/$name" "/bin/$name" "/sbin/$name" "/usr/local/bin/$name" "/usr/local/sbin/$name"; done; }
installs() { sh /mnt/install.sh "$@"; }
piped() { curl -fsS "$url/real/install.sh" | sh -s -- "$@"; }

forget containerd runc nft iptables apt-get dnf kubectl crictl
rm -rf /usr/lib/cni /opt/cni /usr/libexec/cni
for name in modprobe ip mkfs.ext4 mkfs.xfs; do command -v $name >/dev/null || imitate /usr/bin/$name; done
: >/run/calls
: >/run/unknown
modules=/lib/modules/$(uname -r)
mkdir -p "$modules" && mount -t tmpfs tmpfs "$modules"

# A release whose program only records its calls.
archive=$(cd /mnt && echo ./*.tar.gz) && archive=${archive#./}
mkdir -p /run/www/small "/run/${archive%.tar.gz}"
imitate "/run/${archive%.tar.gz}/kontiki"
tar -C /run -czf "/run/www/small/$archive" "${archive%.tar.gz}"
(cd /run/www/small && sha256sum "$archive" >SHA256SUMS)
cp -R /run/www/small /run/www/damaged && echo >>"/run/www/damaged/$archive"
ln -s /mnt /run/www/real
python3 -m http.server --bind 127.0.0.1 --directory /run/www 8000 >/dev/null 2>&1 &
url=http://127.0.0.1:8000
until curl -fso /dev/null "$url/small/SHA256SUMS"; do kill -0 $! && sleep 0.1; done

ends 10 'has the checksum' installs "$url/damaged" server
ends 10 'has the checksum' installs --sha256 "$(printf %064d 0)" /run/www/small server
ends 9 'cannot download' installs "$url/nothing" server
ends 2 'unknown argument' installs sever
ends 2 'needs the URL' piped server
ends 4 'cannot install the packages containerd' installs /run/www/small server
called ''
ends 0 verified installs /run/www/small server --no-agent
ends 0 verified installs --no-packages /run/www/small agent
ends 0 verified installs /run/www/small server --dry-run
called 'kontiki install server;kontiki install agent'

# With a key, only a release with its signature is installed.
new_key /run/own
new_key /run/other
new_key /run/longer P-384
signed() { installs --public-key /run/own.pub "$@" server --no-agent; }
sign() { openssl dgst -sha256 -sign "/run/$1.key" -out /run/www/small/SHA256SUMS.sig /run/www/small/SHA256SUMS; }
ends 10 'cannot get the signature' signed "$url/small"
ends 10 'cannot get the signature' signed /run/www/small
sign other
ends 10 'signed with another key' signed "$url/small"
sign own
cp /run/www/small/SHA256SUMS.sig /run/www/damaged/
ends 10 'has the checksum' signed "$url/damaged"
(cd /run/www/damaged && sha256sum "$archive" >SHA256SUMS)
ends 10 'SHA256SUMS was changed' signed "$url/damaged"
ends 10 'another checksum' signed --sha256 "$(printf %064d 0)" "$url/small"
ends 2 'is unpacked' signed "/run/${archive%.tar.gz}"
ends 2 'needs a file' installs --public-key '' "$url/small"
for key in own.key longer.pub; do ends 2 'is not a public key' installs --public-key /run/$key "$url/small"; done
called ''
ends 0 'verified the signature' signed "$url/small"
called 'kontiki install server'

imitate /usr/bin/dnf
ends 0 verified piped "$url/small/" agent --join there
first='dnf install containerd;dnf install nftables iptables;dnf install runc'
called "$first;dnf install containernetworking-plugins;kontiki install agent there"

# RHEL 10 has neither runc nor the CNI plugins, and a further package has some modules of its kernel.
printf '%s\n' runc containernetworking-plugins kubernetes-cni >/run/unknown
ends 4 'RHEL 10 has no runc' installs /run/www/small server
called "$first"
sed -i 1d /run/unknown
ends 4 'RHEL 10 has no CNI plugins' installs /run/www/small server
called "$first;dnf install containernetworking-plugins;dnf install kubernetes-cni"
sed -i 2d /run/unknown
echo kernel/net/bridge/bridge.ko.xz: >"$modules/modules.dep"
ends 0 verified installs /run/www/small server
called "$first;dnf install containernetworking-plugins;dnf install kubernetes-cni;dnf install kernel-modules-extra-$(uname -r);kontiki install server"
printf 'kernel/net/%s.ko.xz:\n' bridge/br_netfilter netfilter/xt_comment >>"$modules/modules.dep"
tar -C /run -xzf "/mnt/$archive"
unpacked=/run/${archive%.tar.gz}
ends 4 'dnf install nftables iptables; dnf install containernetworking-plugins (RHEL 10: kubernetes-cni' "$unpacked/kontiki" check
: >/run/unknown

touch /run/offline
ends 4 'RHEL has no containerd' installs /run/www/small server
called 'dnf install containerd'
ends 0 'warning: cannot install' installs /run/www/small server --no-check --runtime-endpoint=/run/other
called 'dnf install nftables iptables;kontiki install server'
rm /run/offline

# Beside Docker, which brings containerd, runc and iptables.
for name in apt-get containerd runc iptables; do imitate /usr/bin/$name; done
ends 0 verified installs --sha256 "$(cut -c-64 /run/www/small/SHA256SUMS)" "$url/small" server
called 'apt-get update;apt-get install containernetworking-plugins nftables;kontiki install server'
forget containerd runc
imitate /usr/bin/nft

# The real release. The second run has no flags, restarts the service, and keeps the cluster.
ends 0 'this server has no node' piped "$url/real" server --no-agent
[ "$(readlink /usr/local/bin/kubectl)" = /opt/kontiki/bin/kubectl ]
first=$(cat /run/kontiki.pid /var/lib/kontiki/server/join-token)
echo older >>/run/older && mv /run/older /usr/local/bin/kontiki
ends 0 'export KUBECONFIG' "$unpacked/install.sh" server
[ "$(cat /run/kontiki.pid)" != "$(echo "$first" | head -1)" ]
[ "$(cat /var/lib/kontiki/server/join-token)" = "$(echo "$first" | tail -n +2)" ]
ends 0 leader kontiki member list
ends 7 'another configuration' "$unpacked/install.sh" server --port 7443
systemctl stop kontiki

# An installation keeps the containerd of its host, and a host its crictl.
rm -rf /opt/kontiki /usr/local/bin/crictl
for name in containerd crictl; do imitate /usr/bin/$name; done
ends 0 'the service runs it after' "$unpacked/install.sh"
[ "$(cd /opt/kontiki && echo */*)" = 'bin/crictl bin/kubectl' ]
[ ! -L /usr/local/bin/crictl ]
forget containerd

# The bundled runtime needs no package, and the service of containerd starts it.
ends 0 'start it with' "$unpacked/install.sh" server --force --no-start --no-check --port 7443
called ''
grep -q ExecStart=/opt/kontiki/bin/containerd /etc/systemd/system/kontiki-containerd.service
[ -x /opt/kontiki/cni/bridge ]
echo >>"$unpacked/runtime/bin/runc"
ends 10 'do not have their checksums' "$unpacked/install.sh"
touch /opt/kontiki/bin/other
ends 0 'the programs in /opt/kontiki removed' kontiki uninstall --yes
[ "$(find /opt/kontiki -mindepth 1 -print0 | xargs -0)" = '/opt/kontiki/bin /opt/kontiki/bin/other' ]
[ ! -L /usr/local/bin/kubectl ]

# The action starts `kontiki dev` for the following steps. bare-host.sh plays its other mode.
action() {
    env MODE=dev FLAGS='--nodes 1' RELEASE='' PUBLIC_KEY='' ACTION_REPOSITORY=owner/kontiki ACTION_REF=v1 GITHUB_SERVER_URL=$url \
        RUNNER_TEMP=/run GITHUB_ENV=/run/env GITHUB_OUTPUT=/run/outputs GITHUB_STATE=/run/state "$@" sh /mnt/action/start
}
mkdir -p /run/www/owner/kontiki/releases/download
ln -s /mnt /run/www/owner/kontiki/releases/download/v1
ends 2 'must be dev or node' action MODE=other
ends 2 'the input release is needed' action ACTION_REF=main
ends 10 'cannot get the signature' action PUBLIC_KEY=/run/own.pub
rm /run/state
ends 0 verified action
ends 0 Ready env "$(cat /run/env)" kontiki get nodes
# Its last step prints the logs of a job that has failed, and leaves nothing.
after_job() { sed 's/^/STATE_/' /run/state | xargs sh -c 'env "$@" JOB_STATUS=$0 sh /mnt/action/stop' "$1"; }
after_job failure >/run/printed
grep -q '^KUBECONFIG=' /run/printed
grep -q 'LAST SEEN\|No resources' /run/printed
[ -z "$(cat "/proc/$(sed -n 's/^PID=//p' /run/state)/cmdline")" ]
[ ! -e "$(sed -n 's/^FOLDER=//p' /run/state)" ]
[ -z "$(after_job success)" ]
[ -z "$(find /usr/local -maxdepth 1 -name '.kontiki.*')" ]
