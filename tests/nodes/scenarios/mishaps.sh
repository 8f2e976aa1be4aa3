#!/bin/bash
# Random operators take their data back while things go wrong, and exit code 0 must mean that the data is what the plan said.
# KONTIKI_SEEDS=7..7 repeats one. The script has a cluster of its own, on a disk that the program fills.

# Hosts get an overlay of each file system of the machine outside /run, and must not depend on this one.
name=${FOLDER##*/}-2 image=$FOLDER/disk DISK=$(mktemp -d -p /run)
truncate -s 16G "$image"
PATH=$PATH:/usr/sbin:/sbin mkfs.ext4 -q -m 0 -E lazy_itable_init=1,lazy_journal_init=1 "$image"
mount -o loop,noinit_itable "$image" "$DISK"
export DISK XDG_DATA_HOME=$DISK
leave() {
    local code=$?
    (exit "$code") || finish
    "$KONTIKI" local delete -q "$name"
    umount -l "$DISK"
    rmdir "$DISK"
}
trap leave EXIT

# The pods stay on a disk that is too full for the history.
export KONTIKI_KUBELET_CONFIG=$FOLDER/full-disk.yaml
echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, imageGCHighThresholdPercent: 100,
  evictionHard: {nodefs.available: 32Mi, imagefs.available: 32Mi}}' >"$KONTIKI_KUBELET_CONFIG"
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
"$KONTIKI" local create "$name" --offline -q --agents 1 --api-port "$port" --image "$CACHE/images/busybox.tar" >/dev/null
export FOLDER=$XDG_DATA_HOME/kontiki/$name
export KUBECONFIG=$FOLDER/kubeconfig
cd "$FOLDER" || exit

python3 -B "$HERE/programs/mishaps.py" "${KONTIKI_SEEDS:-1..30}"
