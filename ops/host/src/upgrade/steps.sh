#!/bin/sh
# The steps of `kontiki upgrade apply`, `job` and `rollback` on one host, as root: steps.sh STEP [ARGUMENT…]. The command sends
# this text with each step, so the installed version need not know it. Each step can be interrupted and repeated.
set -eu
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin
umask 022
# received/  an unpacked release that is not in use yet
# new/       the release of the last upgrade; `release` has the checksum of its SHA256SUMS
# previous/  the programs before that upgrade, with the feature level and the id that the host had
#            On a host that a package has installed, each of the three also has kontiki.deb or kontiki.rpm.
# running    `new` or `previous`, once that has been installed and works
# finished   exists if the upgrade has reached all hosts
# failure    the attempt of a Plan that has failed here, and from the second line on, why
dir=/usr/local/lib/kontiki-upgrade

fail() { echo "$*" >&2 && exit 1; }
content() { cat "$dir/$1" 2>/dev/null || true; }
service() { sed -n 's/^ExecStart=//p' /etc/systemd/system/kontiki.service 2>/dev/null || true; }
is_installed() { cmp -s "$dir/$1/kontiki" $program; }

# `format` is deb or rpm if the service runs the program of a package.
program=/usr/local/bin/kontiki format=
case $(service) in '/usr/bin/kontiki '*)
    program=/usr/bin/kontiki
    if [ "$(dpkg-query --search $program 2>/dev/null)" = "kontiki: $program" ]; then
        format=deb
    elif [ "$(rpm --query --file $program --queryformat '%{NAME}' 2>/dev/null)" = kontiki ]; then
        format=rpm
    fi
    ;;
esac

# A step of an interrupted command may still run.
lock() {
    exec 9>/run/kontiki-upgrade-step.lock
    flock --wait 900 9 || fail "an earlier step of the upgrade still runs on this host"
}

# Keeps other commands out until its input ends.
step_hold() {
    exec 9>/run/kontiki-upgrade.lock
    if flock --wait 2 9; then echo held && cat >/dev/null; else echo taken; fi
}

step_inspect() {
    lock
    running=$(content running) installed=other
    for side in previous new; do ! is_installed $side || installed=$side; done
    [ "$running" = $installed ] || is_installed "$running" || running=
    printf '%s\n' "service=$(service)" "processor=$(uname -m)" "boot=$(cat /proc/sys/kernel/random/boot_id)" \
        "release=$(content new/release)" "installed=$installed" "running=$running" \
        "package=$format" "recorded=$(content running)" "id=$(content previous/id)" "level=$(content previous/level)"
    [ "$(service)" != "$program server" ] || echo "members=$($program member list -o json 2>/dev/null | tr -d '\n')"
    [ "$(service)" != "$program witness" ] || echo "certificates=$($program cert list -o json 2>/dev/null | tr -d '\n')"
}

# receive RELEASE CHECKSUM: unpacks the archive on standard input.
step_receive() {
    lock
    rm -rf $dir/received $dir/part
    mkdir -p $dir/part/files
    trap 'rm -rf $dir/part' EXIT
    cat >$dir/part/archive
    found=$(sha256sum <$dir/part/archive)
    [ "${found%% *}" = "$2" ] || fail "the archive has arrived with the checksum ${found%% *}, not $2"
    tar -C $dir/part/files --no-same-owner --strip-components=1 -xzf $dir/part/archive
    [ -f $dir/part/files/install.sh ] || fail "the archive has no install.sh"
    $dir/part/files/kontiki version >/dev/null || fail "the new program does not run on this host"
    echo "$1" >$dir/part/files/release
    mv $dir/part/files $dir/received
}

# receive_package CHECKSUM: adds the package on standard input to the received release.
step_receive_package() {
    lock
    file=$dir/received/part.$format
    cat >"$file"
    found=$(sha256sum <"$file")
    [ "${found%% *}" = "$1" ] || fail "the package has arrived with the checksum ${found%% *}, not $1"
    own=$(sha256sum <$dir/received/kontiki)
    case $format in
        deb)
            dpkg-deb --fsys-tarfile "$file" | tar -xO .$program | cmp -s - $dir/received/kontiki &&
                new_files=$(dpkg-deb --contents "$file") old_files=$(dpkg-query --listfiles kontiki)
            ;;
        rpm)
            new_files=$(rpm --query --nosignature --package "$file" --dump) old_files=$(rpm --query --list kontiki)
            echo "$new_files" | grep -q "^$program .* ${own%% *} "
            ;;
    esac || fail "the package and the archive of the release have different programs"
    if echo "$old_files" | grep -q /opt/kontiki/bin/ && ! echo "$new_files" | grep -q /opt/kontiki/bin/; then
        fail "the package would remove the container runtime in /opt/kontiki; build the release with --runtime"
    fi
    mv "$file" "$dir/received/kontiki.$format"
}

# Neither dpkg nor rpm keeps the file of an installed package, and going back needs one. These two functions write it to the
# folder `part` again, from the installed files and the database.
save_deb() {
    root=$dir/part/root
    mkdir -p $root/DEBIAN
    dpkg-query --status kontiki | grep -Ev '^(Status|Config-Version):' >$root/DEBIAN/control
    dpkg-query --control-path kontiki | while read -r file; do cp -p "$file" "$root/DEBIAN/${file##*.}"; done
    dpkg-query --listfiles kontiki | while read -r file; do
        if [ -d "$file" ]; then mkdir -p "$root$file"; else cp -p "$file" "$root$file"; fi
    done
    dpkg-deb --nocheck -Znone --build $root $dir/part/kontiki.deb >/dev/null
    rm -r $root
}

# The database has the original header. The file gets a lead, a signature with only the digest of that header, and a payload.
save_rpm() {
    rpm --verify --nodeps --noscripts --nomtime --nouser --nogroup --nomode kontiki >&2 ||
        fail "these files differ from the installed package; install it again"
    { words 0x8eade801 0 && rpm --query --queryformat '%{HEADERIMMUTABLE:base64}' kontiki | base64 -d; } >$dir/part/header
    {
        words 0xedabeedb 0x03000000 0x00010000 && head -c 64 /dev/zero && words 0x00010005 0 0 0 0
        words 0x8eade801 0 2 81 62 7 65 16 273 6 0 1
        sha256sum <$dir/part/header | head -c 64 && head -c 1 /dev/zero
        words 62 7 -32 16 && head -c 7 /dev/zero
        cat $dir/part/header
        { rpm --query --list kontiki | while read -r file; do cpio_entry "$file"; done && cpio_entry 'TRAILER!!!'; } |
            "$(rpm --query --queryformat '%{PAYLOADCOMPRESSOR}' kontiki)" -1
    } >$dir/part/kontiki.rpm
    rm $dir/part/header
    rpm --upgrade --test --replacepkgs --nodigest --nosignature $dir/part/kontiki.rpm >&2 ||
        fail "rpm does not accept the copy of the installed package, so this host could not go back"
}

# words NUMBER…: each in four bytes, the highest first.
words() {
    for word in "$@"; do
        printf '%b' "$(printf '\\0%o' $((word >> 24 & 255)) $((word >> 16 & 255)) $((word >> 8 & 255)) $((word & 255)))"
    done
}

# cpio_entry NAME: an entry in the format newc. rpm takes the modes, owners and times from the header.
cpio_entry() {
    name=$1 size=0 mode=0
    case $1 in /*) name=.$1 mode=0x$(stat -c %f "$1") && { [ ! -f "$1" ] || size=$(stat -c %s "$1"); } ;; esac
    printf 070701
    printf %08x 0 "$mode" 0 0 1 0 "$size" 0 0 0 0 $((${#name} + 1)) 0
    printf %s "$name" && head -c $((4 - (110 + ${#name}) % 4)) /dev/zero
    [ "$size" = 0 ] || { cat "$1" && head -c $((-size & 3)) /dev/zero; }
}

# plan RELEASE
step_plan() {
    if [ "$(content new/release)" = "$1" ]; then side=new; else side=received; fi
    $dir/$side/kontiki upgrade plan >&2
}

# keep RELEASE ID LEVEL: saves the present programs. The way back of an unfinished upgrade stays, also for another release.
step_keep() {
    lock
    is_known=''
    if [ ! -e $dir/running ] || is_installed new || is_installed previous; then is_known=yes; fi
    if [ -z "$is_known" ] || [ "$(content previous/id) $(content previous/level)" != "$2 $3" ] ||
        { [ -e $dir/finished ] && [ "$(content new/release)" != "$1" ]; }; then
        rm -rf $dir/part
        mkdir $dir/part
        cp $program $dir/part/
        if [ -n "$format" ]; then "save_$format"; elif [ -d /opt/kontiki ]; then cp -R /opt/kontiki $dir/part/runtime; fi
        echo "$2" >$dir/part/id
        echo "$3" >$dir/part/level
        rm -rf $dir/previous
        mv $dir/part $dir/previous
        echo previous >$dir/running
    fi
    rm -f $dir/finished
    if [ "$(content new/release)" != "$1" ]; then
        [ "$(content received/release)" = "$1" ] || fail "this host has not received the release"
        [ "$(content running)" != new ] || rm $dir/running
        rm -rf $dir/new/release $dir/new
        mv $dir/received $dir/new
    fi
    for side in ${format:+new previous}; do
        [ -f "$dir/$side/kontiki.$format" ] || fail "the last upgrade found no package on this host; remove $dir"
    done
    sync --file-system $dir
}

# Arguments: PACKAGE ROLE [FLAG…]. The scripts of the package leave the restart to `kontiki install`, which checks the host
# first. A package that is held stays so. The payload of a saved .rpm has another digest than the header names.
# shellcheck disable=SC2016
install_package='
export KONTIKI_NO_RESTART=1
case $1 in
    *.deb)
        # Another program may have the lock of dpkg, such as the daily upgrades.
        for _ in $(seq 300); do if dpkg --set-selections 2>/dev/null; then break; else sleep 1; fi; done
        selection=$(dpkg --get-selections kontiki) code=0
        dpkg --install "$1" || code=$?
        echo "$selection" | dpkg --set-selections
        [ $code = 0 ]
        ;;
    */previous/*) rpm --upgrade --oldpackage --replacepkgs --nodigest --nosignature "$1" ;;
    *) rpm --upgrade --oldpackage --replacepkgs "$1" ;;
esac
shift
exec /usr/bin/kontiki install "$@"
'

# In a session of its own, so that it continues if the connection breaks.
install_side() {
    side=$1 role=$(service)
    shift
    if [ -n "$format" ]; then
        set -- -ec "$install_package" sh "$dir/$side/kontiki.$format" "${role##* }" "$@"
    else
        set -- $dir/new/install.sh --no-packages "$dir/$side" "${role##* }" "$@"
    fi
    setsid --wait sh "$@" </dev/null >"$dir/$side.log" 2>&1 9>&- && sync --file-system $program && echo "$side" >$dir/running
}

# switch SIDE OTHER [FLAG…]: installs `new` or `previous`. If that does not work, the host returns to the other one.
step_switch() {
    lock
    trap : HUP INT
    wanted=$1 other=$2
    shift 2
    rm -f $dir/running $dir/finished
    ! install_side "$wanted" "$@" || return 0
    if install_side "$other" --no-check; then
        result="the host runs the $other program again"
    else
        result="the $other program does not work either; see $dir/$other.log"
    fi
    fail "$(tail -n 20 "$dir/$wanted.log" && echo "$result")"
}

step_verify() {
    [ "$(systemctl show --property NRestarts --value kontiki)" = 0 ] || {
        rm -f $dir/running
        fail "$(echo "the service has ended since its start" && journalctl --unit kontiki --lines 10 --output cat)"
    }
}

step_finish() { touch $dir/finished; }

# record_failure ATTEMPT WHY
step_record_failure() { printf '%s\n' "$@" >$dir/failure; }

# failure ATTEMPT: prints why it has failed, if it has.
step_failure() { [ "$(content failure | head -n 1)" != "$1" ] || content failure | tail -n +2; }

# compare FILE: prints `same` if the service has this program.
step_compare() { ! cmp -s "$1" $program || echo same; }

step=$1
shift
"step_$step" "$@"
