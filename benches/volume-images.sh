#!/bin/bash
# Compares PostgreSQL on a directory and on images, formatted and mounted as a node does it: volume-images.sh [DIRECTORY]
#
# Needs root, PostgreSQL, e2fsprogs, xfsprogs, python3 and 7 GiB in DIRECTORY (/var/tmp). The runs of all kinds alternate,
# so that other load affects them alike. ROUNDS (5), SECONDS_PER_RUN (20), SCALE (20) and CLIENTS (4) set their extent.
set -euo pipefail
[ -n "${IN_NAMESPACE:-}" ] || IN_NAMESPACE=yes exec unshare --mount "$0" "$@"
PATH=$PATH:$(find /usr/lib/postgresql -name bin | sort -V | tail -n 1)
KINDS=(directory ext4 ext4-direct xfs xfs-direct)
work=$(mktemp -d -p "${1:-/var/tmp}")
chmod 755 "$work"
cd "$work"
as_user() { setpriv --reuid 65534 --regid 65534 --clear-groups "$@"; }
finish() {
    for kind in "${KINDS[@]}"; do
        as_user pg_ctl -D "$kind/db" -m immediate stop >/dev/null 2>&1 || true
        umount "$kind" 2>/dev/null || true
    done
    rm -rf --one-file-system "$work"
}
trap finish EXIT

# The median time of overwriting and syncing 8 KiB, in microseconds.
sync_time() {
    python3 - "$1/probe" <<'END'
import os, statistics, sys, time
file, times = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY), []
os.write(file, bytes(8192 * 100))
os.fsync(file)
for block in range(100):
    began = time.perf_counter()
    os.pwrite(file, b"x" * 8192, block * 8192)
    os.fdatasync(file)
    times.append(time.perf_counter() - began)
print(round(statistics.median(times) * 1e6))
END
}
median() { sort -n "$1" | awk '{ all[NR] = $1 } END { print int((all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2) }'; }

install -d -o 65534 template
as_user initdb -A trust --no-sync -D template/db >/dev/null
for kind in "${KINDS[@]}"; do
    mkdir "$kind"
    [ "$kind" = directory ] || fallocate -l 1400M "$kind.image"
    case $kind in
        ext4*)
            mkfs.ext4 -q -F -m 0 -T default -b 4096 -I 256 -i 8192 -J size=40 \
                -E nodiscard,lazy_itable_init=1,lazy_journal_init=1 "$kind.image"
            mount -o loop,nodev,noinit_itable "$kind.image" "$kind"
            ;;
        xfs*)
            mkfs.xfs -q -K -s size=4096 -m reflink=1,rmapbt=0 "$kind.image"
            mount -o loop,nodev "$kind.image" "$kind"
            ;;
    esac
    [[ $kind != *-direct ]] || losetup --direct-io=on "$(findmnt -no SOURCE "$kind")"
    cp -a template/db "$kind"
    as_user pg_ctl -D "$kind/db" -l "$kind/db/log" -o "-c listen_addresses= -k $work/$kind/db -c max_wal_size=512MB" start >/dev/null
    as_user pgbench -h "$work/$kind/db" -q -i -s "${SCALE:-20}" postgres 2>/dev/null
    as_user psql -h "$work/$kind/db" -qc checkpoint postgres
done

for _ in $(seq "${ROUNDS:-5}"); do
    for kind in "${KINDS[@]}"; do
        as_user pgbench -h "$work/$kind/db" -n -c "${CLIENTS:-4}" -T "${SECONDS_PER_RUN:-20}" postgres |
            awk '$1 == "tps" { print $3 }' >>"$kind.tps"
        sync_time "$kind" >>"$kind.sync"
    done
done
printf '%-12s %6s %6s %9s  %s\n' kind tps share 'sync (us)' runs
for kind in "${KINDS[@]}"; do
    printf '%-12s %6s %4s %% %9s  %s\n' "$kind" "$(median "$kind.tps")" $((100 * $(median "$kind.tps") / $(median directory.tps))) \
        "$(median "$kind.sync")" "$(cut -d. -f1 "$kind.tps" | xargs)"
done
