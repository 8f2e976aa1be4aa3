#!/bin/bash
# Functions for the scripts of this folder, beside those of ../prelude.sh. An add-on runs in pods from its published chart or
# manifests, with the values in examples/addons. Only its images are made here, because the tests reach no registry.

# Operators pull, elect and wait by their own timers, and all hosts share one machine.
# shellcheck disable=SC2034
PATIENCE=300
# shellcheck disable=SC2034
VALUES=$REPOSITORY/examples/addons

# shellcheck source=tests/nodes/scenarios/addons/installation.sh
. "$HERE/addons/installation.sh"

helm() { HELM_CACHE_HOME=$FOLDER/helm HELM_CONFIG_HOME=$FOLDER/helm "$CACHE/clients/helm-4" "$@"; }

# step TEXT: says how far a script has come, and when.
step() { echo "-- $SECONDS s: $*"; }

# with_shell FOLDER: begins the files of an image with busybox, /tmp, and the users root and guest.
with_shell() {
    install -D /bin/busybox "$1/bin/busybox"
    /bin/busybox --install -s "$1/bin"
    find "$1/bin" -type l -exec ln -sfn busybox {} \;
    install -d -m 1777 "$1/tmp"
    printf 'root:x:0:0::/root:/bin/sh\nguest:x:65534:65534::/tmp:/bin/sh\n' | install -D -m 644 /dev/stdin "$1/etc/passwd"
    printf 'root:x:0:\nnogroup:x:65534:\n' >"$1/etc/group"
}

# with_libraries FOLDER PROGRAM…: adds the shared libraries of this machine that the programs need.
with_libraries() {
    { ldd "${@:2}" 2>/dev/null || true; } | { grep -o '[[:space:]]/[^ ]*' || true; } | xargs -rn 1 | sort -u |
        xargs -r cp -L --parents -t "$1" /etc/ld.so.cache
}

# load_image NAME FOLDER [OPTION…]: gives all nodes the folder as an image, and deletes it. The options are those of mkimage.py.
load_image() {
    python3 "$REPOSITORY/examples/images/mkimage.py" image.tar "$1" "$2" --level 0 "${@:3}" >/dev/null
    import_image image.tar
    rm -r image.tar "$2"
}
import_image() { cluster image load "$1"; }

# image_in FILE NAME: prints the first image of the manifests whose repository ends with the name.
image_in() { grep -m 1 -oE "[a-z0-9.]+/([a-z0-9._-]+/)*$2:[A-Za-z0-9._-]+" "$1"; }

# restarts NAMESPACE: prints how often its containers were restarted in all.
restarts() {
    kubectl get pods -n "$1" -o 'jsonpath={range .items[*].status.containerStatuses[*]}{.restartCount}{"\n"}{end}' |
        awk '{sum += $1} END {print sum + 0}'
}
