#!/bin/sh
# One host whose data and backups have disks of their own: a snapshot of the machine, a boot at which the one disk is late and
# the other absent, and a power cut during a backup. Each boot starts this script, and the file `boots` counts them.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

DATA=/var/lib/kontiki BACKUPS=/mnt/backups

# user NAME CLAIM [CLASS]: a pod that is not root, with the claim in /d.
user() {
    kubectl apply --validate=false -f - >/dev/null <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $2}
spec: {accessModes: [ReadWriteOnce], storageClassName: ${3:-local}, resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 1001}
  volumes: [{name: d, persistentVolumeClaim: {claimName: $2}}]
  containers: [{name: main, image: "busybox:1.36", command: [sleep, "99999"], volumeMounts: [{name: d, mountPath: /d}]}]
END
    shows 'true' kubectl get pod "$1" -o 'jsonpath={.status.containerStatuses[0].ready}'
}
sum() { kubectl exec first -- md5sum /d/file; }
# The script would otherwise report its end.
restart() { trap - EXIT && "$@" && sleep 600; }

install_on_disks() {
    step "the server is installed on two disks with nofail"
    mkdir -p /disks $DATA $BACKUPS
    for disk in data backups; do truncate -s 3G /disks/$disk && mkfs.ext4 -q /disks/$disk; done
    printf '[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=sh -c "! test -e /disks/late || sleep 60"\n' \
        >/etc/systemd/system/late.service
    printf '/disks/data %s ext4 loop,nofail,x-systemd.requires=late.service\n/disks/backups %s ext4 loop,nofail\n' $DATA $BACKUPS >>/etc/fstab
    systemctl daemon-reload
    systemctl start var-lib-kontiki.mount mnt-backups.mount
    dpkg --install /story/kontiki.deb >/dev/null
    plainly kontiki install server
    # An installation of an earlier version lacks these files.
    rm -r /etc/systemd/system/kontiki.service.d /etc/kontiki/disks $DATA/.kontiki-disk-*
    sed -i /^RequiresMountsFor/d /etc/systemd/system/kontiki.service
    systemctl daemon-reload
    systemctl restart kontiki
    shows "*$DATA/server*" systemctl show --property RequiresMountsFor kontiki
    ctr --address /run/kontiki-containerd/containerd.sock --namespace k8s.io images import /story/busybox.tar >/dev/null
    shows '*default*' kubectl get serviceaccounts
}

share_a_volume() {
    step "two confined pods share a volume"
    user first data
    kubectl exec first -- dd if=/dev/urandom of=/d/file bs=1M count=2 conv=fsync status=none
    user second data
    sum >before
    shows "$(cat before)" kubectl exec second -- md5sum /d/file
    if [ ! -e /sys/fs/selinux/enforce ]; then
        shows 'cri-containerd.apparmor.d (enforce)' kubectl exec first -- cat /proc/self/attr/current
        return
    fi
    shows '*:container_t:s0:c*' kubectl exec first -- cat /proc/self/attr/current
    shows '*:container_file_t:s0' sh -c "stat -c %C $DATA/volumes/pvc-*/mount/data/file"
    ! journalctl --boot --grep 'denied.*scontext=[^ ]*container_t.*tcontext=[^ ]*container_file_t' --quiet | grep . || fail "SELinux denies access"
}

# The mounts of the root disk stay out, because the journal and this script are there.
take_a_snapshot() {
    step "qemu-ga freezes the disks, although a later mount shows the one that has an image"
    echo '{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "plain"}, "parameters": {"fsType": "directory"},
        "provisioner": "kontiki.local/directory", "volumeBindingMode": "WaitForFirstConsumer"}' | kubectl create --validate=false -f - >/dev/null
    user third directory plain
    qemu-ga --method unix-listen --path /run/agent --statedir /run --pidfile /run/agent.pid --daemonize
    points=$(awk '$1 ~ "^/dev/loop" {printf "%s\"%s\"", comma, $2; comma = ","}' /proc/mounts)
    ask() { { echo "$1" && sleep 20; } | socat - UNIX-CONNECT:/run/agent; }
    PATIENCE=0 shows '{"return": [3-9]}' ask "{\"execute\": \"guest-fsfreeze-freeze-list\", \"arguments\": {\"mountpoints\": [$points]}}"
    PATIENCE=0 shows '{"return": *}' ask '{"execute": "guest-fsfreeze-thaw"}'
    remove_pods second third
    kubectl delete pvc directory >/dev/null
}
remove_pods() { kubectl delete pods "$@" >/dev/null; }

first_boot() {
    PATIENCE=20
    install_on_disks
    share_a_volume
    take_a_snapshot
    plainly kontiki backup schedule $BACKUPS/kontiki
    shows '*data *ago, paused*' kontiki volume list
    kubectl get namespace kube-system -o 'jsonpath={.metadata.uid}' >cluster
    touch /disks/late
    mv /disks/backups /disks/unplugged
    restart systemctl reboot
}

second_boot() {
    step "the server waits for its late disk, with and without systemd"
    shows "*the data directory $DATA is missing*nothing is mounted at $DATA*" kontiki status
    shows "*waiting for a disk*nothing is mounted at $DATA*" timeout 5 kontiki server
    shows '' ls -A $DATA
    shows "$(cat cluster)" kubectl get namespace kube-system -o 'jsonpath={.metadata.uid}'
    step "backups wait for their absent disk"
    shows "*degraded*nothing is mounted at $BACKUPS*" kontiki status
    shows '' ls -A $BACKUPS
    mv /disks/unplugged /disks/backups
    rm /disks/late
    systemctl start mnt-backups.mount
    shows '*Cluster       healthy*' kontiki status
    # A pod without a controller ends with a shutdown of its host.
    remove_pods first
    user first data
    shows "$(cat before)" sum
    step "the power fails during a backup"
    kubectl exec first -- dd if=/dev/urandom of=/d/file bs=1M count=24 conv=fsync status=none
    sum >after
    sync after
    packs() { find $BACKUPS -path '*/data/*' -size +4M; }
    kontiki backup create $BACKUPS/kontiki >/dev/null 2>&1 &
    PAUSE=0.1 shows '?*' packs
    restart sh -c 'echo b >/proc/sysrq-trigger'
}

third_boot() {
    step "the volume has its last write, and its backups are whole"
    shows "$(cat after)" sum
    shows '*Cluster       healthy*' kontiki status
    plainly kontiki backup create $BACKUPS/kontiki
    shows '*the data is whole in [2-9] backups of 1 volume*' kontiki backup verify $BACKUPS/kontiki
    step "done"
}

echo boot >>boots
sync boots
PATIENCE=150
case $(wc -l <boots) in 1) first_boot ;; 2) second_boot ;; *) third_boot ;; esac
