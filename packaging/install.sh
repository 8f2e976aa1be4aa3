#!/bin/sh
# Installs or upgrades Kontiki:
#   sudo sh install.sh [OPTIONS] [SOURCE]                    only the programs, with /usr/local/bin/kontiki
#   sudo sh install.sh [OPTIONS] [SOURCE] server [FLAGS of kontiki install server]
#   sudo sh install.sh [OPTIONS] [SOURCE] agent --join https://HOST:6443 --token-file FILE
#   sudo sh install.sh [OPTIONS] [SOURCE] witness --join https://HOST:6443 --token-file FILE
#
# SOURCE is the URL or the folder of a release, or an unpacked archive; by default the folder of this script.
#   --sha256 SUM       the archive must have this checksum
#   --public-key FILE  SHA256SUMS must be signed by the owner of this key
#   --no-packages      install no packages with apt or dnf
#
# A host without kubectl or crictl gets a link to that of the release in /usr/local/bin.
set -eu
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin
usage='usage: install.sh [--sha256 SUM] [--public-key FILE] [--no-packages] [URL | FOLDER] [server | agent | witness] [FLAGS]'
bundle=/opt/kontiki

say() { printf '%s\n' "$*" >&2; }
fail() { # WHAT FIX CODE
    say "error: $1"
    say "  fix   $2"
    exit "$3"
}
have() { command -v "$1" >/dev/null 2>&1; }

# get NAME: copies a file of the source to the working folder.
get() {
    case $source in
        http://* | https://*) ;;
        *) cp "$source/$1" "$work/$1" && return || fail "cannot read $source/$1" "name the folder of a whole release" 6 ;;
    esac
    if have curl; then
        curl --fail --silent --show-error --location --proto-redir "=https,${source%%:*}" --retry 2 --connect-timeout 20 \
            --speed-limit 1 --speed-time 60 --output "$work/$1" "$source/$1"
    elif have wget; then
        wget --no-verbose --tries 3 --timeout 60 --output-document "$work/$1" "$source/$1"
    else
        fail "neither curl nor wget is installed" "install one of them, or copy the release to a folder of this host" 4
    fi || fail "cannot download $source/$1" "check the URL; sudo passes HTTPS_PROXY only with --preserve-env" 9
}

# ops/host/src/upgrade/signature.rs verifies the same for `kontiki upgrade`.
verify_signature() {
    have openssl || (lenient=yes && provide openssl)
    have openssl || fail "cannot verify the signature without openssl" "install the package openssl" 4
    openssl pkey -pubin -in "$key" -text_pub -noout </dev/null 2>/dev/null | grep -q prime256v1 ||
        fail "$key is not a public key for ECDSA with the curve P-256" \
            "name the public key of the publisher, a file that begins with -----BEGIN PUBLIC KEY-----" 2
    (get SHA256SUMS.sig) 2>"$work/why" ||
        fail "cannot get the signature of the release: $(head -n 1 "$work/why")" \
            "nothing was installed; name a release that its publisher has signed" 10
    openssl dgst -sha256 -verify "$key" -signature "$work/SHA256SUMS.sig" "$work/SHA256SUMS" </dev/null >/dev/null 2>&1 ||
        fail "SHA256SUMS was changed, or signed with another key than $key" \
            "nothing was installed; get the release and the key from their publisher again" 10
    say "verified the signature of SHA256SUMS"
}

# Verifies the archive for this processor and unpacks it. `files` becomes its folder.
unpack() {
    case $(uname -m) in
        x86_64) processor=amd64 ;;
        aarch64 | arm64) processor=arm64 ;;
        *) fail "there is no release for the processor $(uname -m)" "use a host with amd64 or arm64" 4 ;;
    esac
    # /tmp may forbid programs.
    work=$(mktemp -d /usr/local/.kontiki.XXXXXX)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 130' HUP INT TERM
    get SHA256SUMS
    [ -z "$key" ] || verify_signature
    entry=$(grep -E "^[0-9a-f]{64} [ *]kontiki-[0-9][0-9A-Za-z.+-]*-$processor\.tar\.gz\$" "$work/SHA256SUMS") ||
        fail "$source/SHA256SUMS lists no archive for $processor" "name a release that was built for this processor" 6
    [ "$(echo "$entry" | wc -l)" = 1 ] || fail "$source/SHA256SUMS lists several versions" "keep one release in each folder" 2
    archive=${entry##*[ *]} expected=${pinned:-${entry%% *}}
    [ -z "$key" ] || [ "$expected" = "${entry%% *}" ] ||
        fail "the signed SHA256SUMS has another checksum for $archive than --sha256" "nothing was installed; check both" 10
    case $source in
        http://*) [ -n "$pinned$key" ] || say "warning: over HTTP, others can replace both files; use HTTPS, --sha256 or --public-key" ;;
    esac
    get "$archive"
    found=$(sha256sum <"$work/$archive")
    [ "${found%% *}" = "$expected" ] ||
        fail "$archive has the checksum ${found%% *}, not $expected" "nothing was installed; get the release again" 10
    say "verified $archive"
    have tar || provide tar
    have gzip || provide gzip
    tar -C "$work" --no-same-owner -xzf "$work/$archive" || fail "cannot unpack $archive" "make room in /usr/local" 1
    files=$work/${archive%.tar.gz}
}

verify_unpacked() {
    [ -z "$pinned" ] || fail "--sha256 is the checksum of an archive, and $source is unpacked" "name the folder of the release" 2
    [ -z "$key" ] || fail "the signature covers the archive, and $source is unpacked" "name the folder of the release" 2
    files=$source
    # A folder with only the program and this script has none.
    [ ! -e "$files/SHA256SUMS" ] || (cd "$files" && sha256sum --check --quiet --strict SHA256SUMS >&2) ||
        fail "the files in $files do not have their checksums" "nothing was installed; unpack the archive again" 10
}

# provide PACKAGE…: installs packages. Their programs must not read the rest of this script from a pipe.
provide() {
    [ $# -gt 0 ] && [ -n "$installs" ] || return 0
    advice="install them by hand, or use a release that contains containerd, runc and the CNI plugins"
    say "installing packages: $*"
    if have apt-get; then
        # One source that fails need not be the one with these packages.
        [ -n "${updated:-}" ] || apt-get update -qq </dev/null >&2 || true
        updated=yes
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-remove --no-install-recommends \
            -o DPkg::Lock::Timeout=300 "$@" </dev/null >&2 && return
    elif have dnf; then
        dnf install -y -q "$@" </dev/null >&2 && return
        case $1 in
            containerd) advice="RHEL has no containerd: add a repository that has it, such as Docker's, or use a release that contains it" ;;
            runc) advice="RHEL 10 has no runc: install containerd.io from Docker's repository, or use a release that contains runc" ;;
            containernetworking-plugins)
                say "installing packages: kubernetes-cni"
                dnf install -y -q kubernetes-cni </dev/null >&2 && return
                advice="RHEL 10 has no CNI plugins: add the repository pkgs.k8s.io for kubernetes-cni, unpack a release of"
                advice="$advice github.com/containernetworking/plugins in /opt/cni/bin, or use a release that contains them"
                ;;
        esac
    else
        say "this host has neither apt-get nor dnf"
    fi
    [ -n "$lenient" ] || fail "cannot install the packages $*" "$advice" 4
    say "warning: cannot install the packages $*"
}

# An installation that uses the containerd of its host keeps it: a newer one converts its data, so the host could not roll back.
keeps_runtime() { [ -e /etc/systemd/system/kontiki.service ] && [ ! -x "$bundle/bin/containerd" ] && have containerd; }

# Whether the host has a program, or gets it from the release.
has_program() { have "$1" || [ -x "$bundle/bin/$1" ] || [ -x "$runtime/bin/$1" ]; }
has_plugins() {
    for folder in "$runtime/cni" "$bundle/cni" /opt/cni/bin /usr/lib/cni /usr/libexec/cni; do
        [ ! -x "$folder/bridge" ] || return 0
    done
    return 1
}

# The plugin for host ports uses nftables on a host without iptables since version 1.6, the first that supports CNI 1.1.0.
needs_iptables() {
    [ -z "$has_endpoint" ] && ! is_set runtime-endpoint . || return 0
    case $(CNI_COMMAND=VERSION "$runtime/cni/portmap" </dev/null 2>/dev/null) in *'"1.1.0"'*) return 1 ;; esac
}

# is_set NAME VALUE: whether a file of an installation has this setting; VALUE is a regular expression.
is_set() {
    main=/etc/kontiki/config.yaml
    # Flags replace the main file.
    [ -z "$has_flags" ] || main=/dev/null
    grep -Eqs "^$1: *[\"']?$2" "$main" /etc/kontiki/config.d/*.yaml
}

# Whether the kernel has modules, but not those of the pod network and of the CNI plugins.
lacks_modules() {
    modules=/lib/modules/$(uname -r)
    for module in br_netfilter xt_comment; do
        [ ! -e "$modules/modules.dep" ] || grep -qs "/$module\." "$modules/modules.dep" "$modules/modules.builtin" || return 0
    done
    return 1
}

provide_for_node() {
    if is_set no-agent true; then return 0; fi
    set --
    if [ -z "$has_endpoint" ] && ! is_set runtime-endpoint .; then
        # First and alone: Docker's package of containerd contains runc, and conflicts with the package runc.
        has_program containerd || provide containerd
        has_program runc || set -- runc
        has_plugins || set -- "$@" containernetworking-plugins
    fi
    of_runtime=''
    # dnf installs nothing if one package is unknown, and RHEL 10 lacks these two.
    if ! have apt-get && have dnf; then
        of_runtime=$*
        set --
    fi
    have nft || set -- "$@" nftables
    have iptables || ! needs_iptables || set -- "$@" iptables
    provide "$@"
    for package in $of_runtime; do provide "$package"; done
    if ! have apt-get && have dnf && lacks_modules; then (lenient=yes && provide "kernel-modules-extra-$(uname -r)"); fi
    # Without these, a node works, but its volumes are directories without a size limit.
    set --
    have mkfs.ext4 || set -- e2fsprogs
    have mkfs.xfs || set -- "$@" xfsprogs
    # Without these, the kernel has to have its modules loaded, and an uninstallation leaves the bridge of the pods.
    have modprobe || set -- "$@" kmod
    if have ip; then :; elif have apt-get; then set -- "$@" iproute2; else set -- "$@" iproute; fi
    (lenient=yes && provide "$@")
}

# replace FILE TARGET: by a rename, because the program may be running. An equal file stays, so that its service does not restart.
replace() {
    if cmp -s "$1" "$2"; then return 0; fi
    (umask 022 && mkdir -p "${2%/*}")
    # Another installation may run at the same time.
    next=$(mktemp "${2%/*}/.${2##*/}.XXXXXX")
    if cp "$1" "$next" && chmod 755 "$next" && mv "$next" "$2"; then return 0; fi
    rm -f "$next"
    fail "cannot write $2" "make room in ${2%/*}" 1
}

install_runtime() {
    for file in "$runtime"/*/*; do
        [ ! -f "$file" ] || replace "$file" "$bundle/${file#"$runtime"/}"
    done
}

# install_clients NAME…: the host's own program of a name stays the one that users get.
install_clients() {
    for name in "$@"; do
        [ -f "$files/runtime/bin/$name" ] || continue
        replace "$files/runtime/bin/$name" "$bundle/bin/$name"
        if have "$name" || [ -e "/usr/local/bin/$name" ] || [ -L "/usr/local/bin/$name" ]; then continue; fi
        (umask 022 && mkdir -p /usr/local/bin)
        ln -s "$bundle/bin/$name" "/usr/local/bin/$name"
        say "installed /usr/local/bin/$name, because this host had none"
    done
}

# install_service ROLE FLAG…
install_service() {
    has_node=yes has_endpoint='' has_flags='' reads_once=''
    [ "$1" != witness ] || has_node=''
    for flag in "$@"; do
        case $flag in
            --dry-run | --help | -h) "$files/kontiki" install "$@" && return || exit ;;
            --no-agent | --no-agent=true) has_node='' ;;
            --runtime-endpoint | --runtime-endpoint=*) has_endpoint=yes ;;
            - | *=- | */dev/stdin | */dev/fd/* | */proc/self/fd/*) reads_once=yes ;;
        esac
        case $flag in
            --no-check) lenient=yes ;;
            server | agent | witness | --no-start | --force | --quiet | -q) ;;
            *) has_flags=yes ;;
        esac
    done
    # Wrong flags, and flags that contradict the installation, are refused before anything changes.
    [ -n "$reads_once" ] || "$files/kontiki" install "$@" --dry-run >/dev/null
    if [ -n "$has_node" ]; then
        provide_for_node
        install_runtime
        install_clients crictl
    fi
    [ "$1" != server ] || install_clients kubectl
    # Copies the program, writes the service and its configuration, starts it, and runs a pod.
    "$files/kontiki" install "$@"
}

main() {
    source='' pinned='' key='' installs=yes lenient=''
    while [ $# -gt 0 ]; do
        case $1 in
            server | agent | witness) break ;;
            '') ;;
            -h | --help) echo "$usage" && return ;;
            --no-packages) installs='' ;;
            --public-key)
                [ -f "${2:-}" ] && [ -r "$2" ] || fail "--public-key needs a file that exists" "$usage" 2
                key=$2
                shift
                ;;
            --sha256)
                echo "${2:-}" | grep -Eqx '[0-9a-f]{64}' || fail "--sha256 needs 64 hexadecimal digits in lower case" "$usage" 2
                pinned=$2
                shift
                ;;
            *)
                [ -z "$source" ] || fail "unknown argument: $1" "$usage" 2
                case $1 in
                    http://* | https://*) source=${1%/} ;;
                    *) source=$(CDPATH='' cd -- "$1" 2>/dev/null && pwd) || fail "unknown argument: $1" "$usage" 2 ;;
                esac
                ;;
        esac
        shift
    done
    if [ -z "$source" ]; then
        [ -f "$0" ] && [ "${0##*/}" != sh ] && [ "${0##*/}" != bash ] || fail "a script from a pipe needs the URL of the release" "$usage" 2
        source=$(CDPATH='' cd -- "$(dirname "$0")" && pwd)
    fi
    [ "$(id -u)" = 0 ] || fail "the installation needs root" "run it with sudo" 8
    if [ -f "$source/kontiki" ]; then verify_unpacked; else unpack; fi
    # Fails if the C library is too old, or the program is for another processor.
    "$files/kontiki" version >/dev/null ||
        fail "the program does not run on this host" "use Debian 12, Ubuntu 22.04, RHEL 9 or newer, and the archive for $(uname -m)" 4
    runtime=$files/runtime
    ! keeps_runtime || runtime=/nonexistent
    if [ $# -gt 0 ]; then
        install_service "$@"
        return
    fi
    install_runtime
    install_clients kubectl crictl
    replace "$files/kontiki" /usr/local/bin/kontiki
    if [ -e /etc/systemd/system/kontiki.service ]; then
        echo "installed /usr/local/bin/kontiki; the service runs it after: sudo kontiki install server (or agent, or witness)"
    else
        echo "installed /usr/local/bin/kontiki; start a server with: sudo kontiki install server"
    fi
}

# In the last line, so that an incomplete download does nothing.
main "$@"
