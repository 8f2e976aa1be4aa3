#!/bin/bash
# Ordinary work on healthy applications raises no warning, at any server and at any moment.
# KONTIKI_TEST_QUIET_SECONDS is its length (3600).

# shellcheck source=tests/nodes/scenarios/changes/application.sh
. "$HERE/changes/application.sh"

shows '*default*' kubectl get serviceaccounts
new_namespace site && deploy Deployment "$ROLLING, replicas: 2" && publish
new_namespace slow && PROGRAM="sleep 40; $PROGRAM" deploy Deployment "$RECREATE" && publish
new_namespace database && deploy StatefulSet "$ORDERED, replicas: 2"
new_namespace daemons && deploy DaemonSet 'minReadySeconds: 3'
new_namespace dump && schedule 'ttlSecondsAfterFinished: 0'
new_namespace chart && PROGRAM="sleep 50; $PROGRAM" chart Deployment "$ROLLING" && release install busybox:1.36 5
new_namespace tight && here create quota team --hard pods=2 && deploy Deployment "$ROLLING"

# Each takes the number of the round.
roll_site() { name=site && here set env deployment/web "NOTE=$1"; }
scale_site() { name=site && here scale deployment/web --replicas $(($1 % 4)); }
replace_site() { name=site && replace_pod 1; }
rename_port() { name=site && here patch service/web -p "spec: {ports: [{port: 80, targetPort: $([ $(($1 % 2)) = 0 ] && echo http || echo 8080)}]}"; }
configure_slow() { name=slow && here patch configmap/settings -p "data: {note: '$1'}" && here set env deployment/web "NOTE=$1"; }
roll_database() { name=database && here rollout restart statefulset/web; }
replace_database() { name=database && replace_pod '$'; }
roll_daemons() { name=daemons && here set env daemonset/web "NOTE=$1"; }
roll_tight() { name=tight && here set env deployment/web "NOTE=$1"; }
# Helm waits for longer than the grace period of a pending release.
upgrade_chart() { name=chart && sed -i "s/terminationGracePeriodSeconds: [01]/terminationGracePeriodSeconds: $(($1 % 2))/" charts/chart/templates/all.yaml && release upgrade busybox:1.36 5 --wait; }
# A pod fails its probe for some seconds.
stumble() { name=daemons && here exec daemonset/web -- sh -c 'killall httpd; sleep 8; httpd -h /secret -p 8080 >/dev/null 2>&1'; }
# The first attempt fails.
retry_job() {
    name=dump
    here delete job retried --ignore-not-found
    apply batch/v1 Job 'retried, namespace: dump' "spec: {template: {spec: {restartPolicy: OnFailure, volumes: [{name: d, emptyDir: {}}],
        containers: [{name: main, image: 'busybox:1.36', volumeMounts: [{name: d, mountPath: /d}], command: [sh, -c, 'mkdir /d/tried || exit 0; exit 1']}]}}}"
}
# All is deleted, and applied again.
reinstall() { name=tight && application Deployment "$ROLLING" | here delete -f - && sleep 3 && deploy Deployment "$ROLLING"; }
drain() {
    kubectl drain "server-$(($1 % 3))" --ignore-daemonsets --delete-emptydir-data --force >/dev/null 2>&1
    sleep 40
    kubectl uncordon "server-$(($1 % 3))" >/dev/null
}
change_leader() { kontiki member transfer-leader >/dev/null; }

WORK=(configure_slow roll_site roll_database replace_site rename_port change_leader roll_tight upgrade_chart scale_site drain
    roll_daemons retry_job reinstall replace_database stumble)

watch_status 4
end=$((SECONDS + ${KONTIKI_TEST_QUIET_SECONDS:-3600})) steps=0
while [ $SECONDS -lt $end ]; do
    work=${WORK[steps % ${#WORK[@]}]}
    echo "$(seconds_up) $work"
    eventually "$work" $((steps / ${#WORK[@]} + 1))
    steps=$((steps + 1))
    sleep 12
done
echo "$steps steps"
judge verdict
