#!/bin/bash
# The judge of the diagnosis. Each namespace gets one failure of changes/failures.sh, between harmless changes. `kontiki status`
# has to name its cause and its change, to keep the finding among noise, and to advise a command that repairs it for good.
# All fail at the same time, so that their grace periods overlap. A miss does not end the script, so that one run shows each.
#
# With KONTIKI_FULL, all failures are played on three servers, all get the noise, and each finding has to come within a minute.
# KONTIKI_TEST_FAILURES selects some of them.

# shellcheck source=tests/nodes/scenarios/changes/failures.sh
. "$HERE/changes/failures.sh"

if [ -n "${KONTIKI_FULL:-}" ]; then
    read -ra played <<<"${KONTIKI_TEST_FAILURES:-${failures[*]}}"
    noisy=("${played[@]}")
    # The finding has to outlast the minute for which a status remembers a replaced pod.
    pause=20 last_pause=70
else
    noisy=(stalled flapping surge)
    played=(rollback dump pending "${noisy[@]}" unselected target manifest)
    played+=(tag helm command variable probe cpu selector value key map secret claim quota push service policy)
    pause=4 last_pause=4
fi
# Their second bad change is that of another object, which takes a second command.
TWICE=' map unmounted claim quota limits security dismissed policy '

plays() { [[ " ${played[*]} " == *" $1 "* ]]; }
kind() { echo "${subjects[$name]%%/*}"; }
# mark EVENT [SECONDS FROM NOW]
mark() { printf '%s\t%s\t%s\n' "$name" "$1" $(($(seconds_up) + ${2:-0})) >>marks.tsv; }

# step VERB [ARGUMENT…]: calls the function of the present failure, or else the default one.
step() { if declare -F "$1_$name" >/dev/null; then "$1_$name" "${@:2}"; else "$1_any" "${@:2}"; fi; }

set_up_any() {
    case $(kind) in
        service | ingress) rolling && publish ;;
        cronjob) schedule && here create job first --from cronjob/web ;;
        *) deploy Deployment "$RECREATE" ;;
    esac
}
scale_any() {
    case $(kind) in
        statefulset) here scale statefulset/web --replicas 2 ;;
        cronjob) ;;
        *) here scale deployment/web --replicas 2 ;;
    esac
}
replace_any() { replace_pod "$1"; }
worsen_any() { [[ $(kind) != @(deployment|statefulset|daemonset) ]] || here set env "$(kind)/web" COLOUR=green; }
follow_any() { eval "$1" >/dev/null; }

# Prints the password if the application works.
works_any() {
    case $(kind) in
        service | ingress) fetch --connect-to ::172.30.0.1: "$name.example/password" ;;
        cronjob)
            local due succeeded
            IFS=, read -r due succeeded < <(kubectl -n "$name" get cronjob/web -o 'jsonpath={.status.lastScheduleTime},{.status.lastSuccessfulTime}{"\n"}')
            [[ -z $succeeded || $due > $succeeded ]] || echo sesame
            ;;
        deployment | statefulset | daemonset) here rollout status "$(kind)/web" --timeout 1s && answer ;;
        *) answer ;;
    esac
}
answer() { on server-0 curl -s --noproxy '*' -m 2 "$(kubectl -n "$name" get service web -o 'jsonpath={.spec.clusterIP}')/password"; }

# harmless NUMBER: changes the workload, its ConfigMap, its Secret and its network.
harmless() {
    if_present label --overwrite deployments,statefulsets,cronjobs --all "round=$1"
    if_present patch configmap/settings -p "data: {note-$1: text}"
    if_present patch secret/login -p "stringData: {note-$1: text}"
    apply networking.k8s.io/v1 NetworkPolicy "open-$1, namespace: $name" 'spec: {podSelector: {matchLabels: {app: web}}, ingress: [{}]}'
    [ "$name" = pending ] || if_present patch deployment/web -p "spec: {revisionHistoryLimit: 1$1}"
}
if_present() { local said && { said=$(here "$@" 2>&1) || [[ $said == *NotFound* ]]; }; }

# The waits of one phase share the patience. `in_time PATTERN COMMAND…` fails without ending the script.
phase() { echo "$(date +%T) $1" && deadline=$((SECONDS + PATIENCE)); }
in_time() { (trap - ERR && PATIENCE=$((deadline - SECONDS)) shows "$@"); }

# follow PATTERN [FUNCTION]: runs the advice, once the status says this.
follow() {
    local summary
    in_time "$1" cat "latest/$name" || return 1
    summary=$(cat "latest/$name")
    echo "$name: ${summary##*|}"
    "${2:-follow_any}" "${summary##*|}"
}
repair() { advised[$name]=$1 && step follow "$1"; }

# Prints the advice unless it has been followed.
further_advice() {
    local summary first=${advised[$name]:-}
    summary=$(cat "latest/$name")
    [[ $summary == *"|${first%% && *}"* ]] || echo "${summary##*|}"
}

# noise STEP…: takes a step in each noisy namespace, and in one that has no failure.
noise() {
    for name in "${noisy[@]}" bystander; do "$@"; done
    sleep "$pause"
}

phase 'set up'
shows '*default*' kubectl get serviceaccounts
encrypt_all
kontiki config set deleted-volumes-age=30m >/dev/null
subjects[bystander]=service/bystander/web
for name in "${played[@]}" bystander; do
    new_namespace "$name"
    step set_up
    # The history of a reader begins with the binding.
    [[ $name != @(value|secret) ]] || here create rolebinding watcher --clusterrole view --user watcher
    [[ $name != @(unselected|dump|pending) ]] || here create rolebinding viewer --clusterrole view --user viewer
    [ "$name" = bystander ] || printf '%s\t%s\t%s\n' "$name" "${subjects[$name]}" "${expected[$name]}" >>cases.tsv
done
for name in "${played[@]}" bystander; do
    if [ "$name" = pending ]; then shows sesame answer; else shows sesame step works; fi
done
shows 'Cluster       healthy' eval 'kontiki status | sed -n 1p'
watch_status 1.5

phase 'break'
for name in "${played[@]}"; do
    harmless 1
    mark breaking
    "break_$name"
    # A CronJob fails with its next run.
    if [ "$(kind)" = cronjob ]; then mark broken $((60 - EPOCHSECONDS % 60)); else mark broken; fi
    harmless 2
    # These have a further harmless rollout after the bad one.
    [[ $name != @(tag|command|selector) ]] || here set env deployment/web NOTE=text
done

phase 'wait for the findings'
for name in "${played[@]}"; do in_time "${expected[$name]}" cat "latest/$name" || true; done

if plays claim; then
    shows '*DeletedDataExpiring*the claim claim/data was deleted*' ends 3 kontiki status -o json
    shows '*kontiki undelete persistentvolumeclaim/data*' ends 3 kontiki status -o json
fi

# No reader gets the value of a Secret, and a reader gets only the changes of what it may read.
watched() {
    kubectl get --raw /kontiki/v1/status --as watcher | python3 -c 'import json, sys
for one in json.load(sys.stdin)["findings"]:
    if one["subject"] == f"deployment/{sys.argv[1]}/web": print(one["fix"], "|", *(change["resource"] for change in one.get("changes", [])))' "$1"
}
if plays secret && plays value && plays tag; then
    shows '*WorkloadDown: deployment tag/web *  changed  *ago by kubectl-set*: image busybox:1.36 → absent:1*  next     kontiki revert *' ends 3 kontiki status -n tag
    json=$(ends 3 kontiki status -o json; ends 3 admin status -o json)
    [[ $json != *hunter2* && $json != *aHVudGVyMg* && $json != *c2VzYW1l* && $json != *'"repair"'* ]]
    shows '*"fix": "kontiki revert secrets/login -n secret*' ends 3 admin status -o json
    kubectl create clusterrole status --verb get --non-resource-url /kontiki/v1/status >/dev/null
    kubectl create clusterrolebinding status --clusterrole status --user watcher >/dev/null
    shows 'kontiki revert configmaps/settings *| configmaps*' watched value
    shows 'kubectl -n secret @(logs|describe) *|!(*secrets*)' watched secret
    shows 'kubectl -n tag describe *|' watched tag
fi

# A viewer of a namespace gets its finding too, but none that needs the Secrets of Helm.
viewed() { kubectl get --raw "/kontiki/v1/namespace-status?namespace=$1" --as viewer; }
for name in unselected dump pending; do
    plays "$name" || continue
    if [ "$name" = pending ]; then
        shows '*HelmReleaseStuck*' ends 3 kontiki status -n pending
        shows '*"healthy"*' viewed pending
    else
        shows "*\"fix\":\"kontiki revert *\"name\":\"${expected[$name]%%\**}\"*" viewed "$name"
    fi
done

phase 'noise'
noise step replace 1
noise step scale
noise step worsen
[ -z "${KONTIKI_FULL:-}" ] || kontiki member transfer-leader >/dev/null
noise step replace '$'
sleep $((last_pause - pause))

phase 'repair'
declare -A advised
for name in "${played[@]}"; do
    mark repairing
    advice=${expected[$name]##*|}
    [[ $TWICE != *" $name "* ]] || advice='@(kontiki|kubectl delete) *'
    if follow "*|$advice" repair; then mark repaired; fi
done
for name in "${noisy[@]}"; do
    [[ $TWICE == *" $name "* ]] || continue
    if in_time '@(kontiki *|kubectl delete !(pod *))' further_advice && follow '*'; then mark repaired; fi
done

phase 'wait for the applications'
for name in "${played[@]}"; do
    [ "$(kind)" != cronjob ] || [ -n "${KONTIKI_FULL:-}" ] || here create job again --from cronjob/web
    if in_time sesame step works && in_time '' cat "latest/$name"; then mark works; fi
done
sleep "$last_pause"
judge verdict ${KONTIKI_FULL:+60}

shows 'Cluster       healthy' eval 'ends 0 kontiki status | sed -n 1p'
shows '!(*@(Workload|Rollout|DeletedData)*)' kontiki status
plays claim || exit 0
shows 'orders' kubectl -n claim exec deployment/web -- cat /data/table

# A request on a claim fails until it is withdrawn.
name=claim
here patch pvc/data -p 'spec: {resources: {requests: {storage: 900Ti}}}'
shows '*ClaimRequestFailed: persistentvolumeclaim claim/data has not got the size 900Ti*' ends 3 kontiki status
here patch pvc/data -p 'spec: {resources: {requests: {storage: 16Mi}}}'
shows '!(*ClaimRequestFailed*|exit code*)' ends 0 kontiki status
kontiki volume move -n claim data --to absent >/dev/null 2>&1 || true
shows '*VolumeOperationFailed: the operation move has failed for the claim claim/data*' kontiki status
