#!/bin/sh
# Longhorn, from its published chart, keeps a volume on both hosts. The volume follows its pod, which is not root.
# shellcheck source=tests/vm/lib.sh
. /story/lib.sh

PATIENCE=400 PAUSE=10

longhorn() { kubectl get -n longhorn-system "$1.longhorn.io" -o "jsonpath=$2"; }
volume() { longhorn volumes '{.items[*].status.currentNodeID} {.items[*].status.robustness}'; }
in_pod() { kubectl exec store-0 -- sh -c "$*"; }
runs_on() { shows "$1 true" kubectl get pod store-0 -o 'jsonpath={.spec.nodeName} {.status.containerStatuses[0].ready}'; }

# The kernel has one initiator, in its first network namespace. Longhorn runs iscsiadm in the namespaces of the process `iscsid`,
# so the second host gets a process of this name that has the namespaces of the first one.
start_iscsi() {
    modprobe --all iscsi_tcp sd_mod
    echo InitiatorName=iqn.2026-01.test.kontiki:one >/etc/iscsi/initiatorname.iscsi
    iscsid
    cp /usr/bin/sleep /story/iscsid
    nsenter --pid --target "$(systemd_of_two)" /story/iscsid infinity &
    # Longhorn sets the timeout of its device.
    on two mount -o remount,rw /sys/devices
}

install_longhorn() {
    step "Longhorn starts"
    kubectl create namespace longhorn-system >/dev/null
    create <add-on.yaml
    shows 'driver.longhorn.io driver.longhorn.io' kubectl get csinodes -o 'jsonpath={.items[*].spec.drivers[*].name}'
    shows 'running running' longhorn instancemanagers '{.items[*].status.currentState}'
    # The initiator of the second host has the address of the first.
    create <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: shared-initiator, namespace: longhorn-system}
spec:
  podSelector: {matchLabels: {longhorn.io/component: instance-manager, longhorn.io/node: two}}
  ingress: [{ports: [{port: 3260}]}]
END
}

write_file() {
    step "a pod writes to a volume with two replicas"
    import /story/busybox.tar
    create <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      nodeSelector: {kubernetes.io/hostname: one}
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1001, fsGroup: 2000}
      containers: [{name: main, image: 'busybox:1.36', command: [sleep, '99999'], volumeMounts: [{name: data, mountPath: /d}]}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: longhorn, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
END
    runs_on one
    shows 'one healthy' volume
    sum=$(in_pod 'head -c 1000000 /dev/urandom >/d/file && sync /d/file && md5sum /d/file')
}

follow_pod() {
    step "the volume follows its pod to the other host"
    kubectl patch statefulset store --patch '{"spec": {"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": "two"}}}}}'
    runs_on two
    shows 'two healthy' volume
    shows "$sum" in_pod md5sum /d/file
    shows '' grep '^/dev/longhorn/' /proc/mounts
}

lose_replica() {
    step "the file outlasts the replica of the host that wrote it"
    kubectl cordon one
    kubectl delete -n longhorn-system replicas.longhorn.io --selector longhornnode=one
    shows 'two degraded' volume
    shows "${sum%% *} *" in_pod 'dd if=/d/file iflag=direct bs=1M status=none | md5sum'
    kubectl uncordon one
}

nothing_remains() {
    step "the claim leaves nothing behind"
    kubectl delete statefulset/store pvc/data-store-0 --wait=false >/dev/null
    shows '' kubectl get pv,volumeattachments,volumes.longhorn.io --all-namespaces --ignore-not-found
    shows '' on two grep '^/dev/longhorn/' /proc/mounts
    shows '*Cluster       healthy*' kontiki status
}

start_iscsi
install_hosts '' ''
install_longhorn
write_file
restart_kontiki
has_no_restarts default
follow_pod
lose_replica
nothing_remains
step "done"
