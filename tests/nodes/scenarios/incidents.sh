#!/bin/bash
# Ordinary work sends no notification. An application that fails its clients is named in one, behind its cause.
# KONTIKI_TEST_QUIET_SECONDS is the length of the ordinary work (3600). SCREENSHOTS names a folder for pictures of the web UI.

export PATIENCE=300
# app NAME NODE [FIELDS OF THE POD'S METADATA]: a namespace with a Deployment, its claim and its Service. The pod exits when it
# cannot write.
app() {
    kubectl create namespace "$1" >/dev/null
    apply v1 PersistentVolumeClaim "data, namespace: $1" 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}'
    apply apps/v1 Deployment "web, namespace: $1" "spec: {selector: {matchLabels: {app: web}}, strategy: {type: Recreate},
      template: {metadata: {labels: {app: web}, ${3:-}}, spec: {nodeSelector: {kubernetes.io/hostname: $2}, terminationGracePeriodSeconds: 0,
        volumes: [{name: d, persistentVolumeClaim: {claimName: data}}], containers: [{name: main, image: 'busybox:1.36',
          volumeMounts: [{name: d, mountPath: /d}],
          command: [sh, -c, 'echo works >/tmp/index.html; httpd -h /tmp; while head -c 999999 /dev/zero >/d/work && rm /d/work; do sleep 9; done; exit 1']}]}}}"
    kubectl -n "$1" expose deployment web --port 80 >/dev/null
    shows 'works' visit "$1"
}
visit() { on server-0 curl -s --noproxy '*' -m 2 "$(kubectl -n "$1" get service web -o 'jsonpath={.spec.clusterIP}')" || echo fails; }
messages() { grep -v '^beat$' server-0.calls || true; }
beats() { grep -c '^beat$' server-0.calls; }
# told APP CAUSE: the application fails its client, and a message that names it has the cause in the line before.
told() {
    shows 'fails' visit "$1"
    shows '?*' grep -E "\| (warning|still) $2[^|]*( \|   [^|]*)*WorkloadDown: deployment $1/web|\| warning WorkloadDown: deployment $1/web[^|]*$2" server-0.calls
}

serve server-0 chat 8099 127.0.0.1
shows '*default*' kubectl get serviceaccounts
encrypt_all
"$KONTIKI" config set 'notify-url=http://127.0.0.1:8099/#format=slack' 'heartbeat-url=http://127.0.0.1:8099/#every=15s' >/dev/null
admin backup schedule "$FOLDER/backups" >/dev/null
kubectl create deployment busy --image busybox:1.36 -- sh -c 'trap exit TERM; sleep 9999 & wait' >/dev/null
change deployment/busy '{strategy: {type: Recreate, rollingUpdate: null}}'
end=$((SECONDS + ${KONTIKI_TEST_QUIET_SECONDS:-3600})) round=0
while [ $SECONDS -lt $end ]; do
    round=$((round + 1))
    kubectl rollout restart deployment/busy >/dev/null
    kubectl rollout status deployment/busy >/dev/null
    kubectl create job "job-$round" --image busybox:1.36 -- sh -c "exit $((round % 2))" >/dev/null
    kubectl drain "agent-0" --ignore-daemonsets --force >/dev/null 2>&1
    kubectl uncordon agent-0 >/dev/null
    kubectl scale deployment/busy --replicas $((round % 3)) >/dev/null
    # Some rounds outlast the grace period of an outage.
    sleep $((round % 6 == 3 ? 200 : 10))
    remove "job/job-$round"
done
PATIENCE=0 shows '' messages

# Neither does the restart of a drained host, for which a pod waits longer than the grace period of an outage.
app patient agent-0
kubectl drain agent-0 --ignore-daemonsets --force >/dev/null 2>&1
cluster kill agent-0 --containers
shows '*info NodeNotReady*info WorkloadDown: deployment patient/web*info VolumeLost*' ends 3 admin status
sleep 200
cluster restart agent-0
kubectl wait node/agent-0 --for condition=Ready --timeout 300s >/dev/null
kubectl uncordon agent-0 >/dev/null
shows 'works' visit patient
remove namespace patient
PATIENCE=0 shows '' messages

# One lasting failure hides no later one, and none of them stops the heartbeat.
hook='annotations: {pre.hook.backup.velero.io/command: "false"}'
app lab server-0 "$hook"
shows '*VolumeBackupFailing*lab/data (the files are saved, but the pre hook*' messages
app full server-0
app typo server-0 "$hook"
app shop agent-0
shows '*VolumeBackupFailing*typo/data*' messages
kubectl -n full exec deploy/web -- sh -c 'cat /dev/zero >/d/dump' 2>/dev/null || true
kubectl -n typo set image deployment/web main=absent:1 >/dev/null
told typo 'image'
told full 'VolumeFull'
before=$(beats)
shows "!($before)" beats

cluster kill agent-0 --containers
told shop 'NodeNotReady'
shows '*NodeNotReady: node agent-0*WorkloadDown: deployment shop/web*VolumeLost*next *volume recover --from-node agent-0*' admin status
admin status || true
messages
if has chromedriver; then python3 -B "$HERE/programs/bad_day.py"; fi
cluster restart agent-0
shows '*resolved WorkloadDown: deployment shop/web*' messages

# A node that lacks disk space evicts the pod, and only the volume ties its replacement to that node.
kubectl -n lab patch deployment/web --type merge -p 'spec: {template: {spec: {nodeSelector: null}}}' >/dev/null
kubectl -n lab rollout status deployment/web >/dev/null
configure 'evictionHard: {nodefs.available: 1Ei}'
told lab 'NodePressure'
! grep -qx refused server-0.calls || exit 1
