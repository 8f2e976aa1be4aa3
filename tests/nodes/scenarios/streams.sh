#!/bin/bash
# Slow readers get every byte of their streams, and a stream that is cut fails. nat.sh plays this through a tunnel.
# kubectl pings every five seconds, and a ping once reset a closed socket that still held the end of the output.

# NODE is the host of the pod.
: "${NODE:=server-0}"
shows '*default*' kubectl get serviceaccounts
apply v1 Pod dump "spec: {nodeName: $NODE, terminationGracePeriodSeconds: 0, containers: [{name: main, image: 'busybox:1.36',
    command: [sh, -c, 'head -c 12000000 /dev/urandom >/dump; httpd -h /; echo waits; sleep 9999']}]}"
shows 'waits' kubectl logs dump
sum=$(kubectl exec dump -- sh -c 'md5sum </dump')

# pausing BYTES: copies its input, and waits for a ping after this many bytes.
pausing() { head -c "$1" && sleep 6 && cat; }
# arrives BYTES COMMAND…: the command succeeds, and a reader that pauses gets the whole dump.
arrives() { local got; got=$("${@:2}" | pausing "$1" | md5sum) && [ "$got" = "$sum" ] || { echo "lost a part: $*" >&2 && false; }; }
# with WEBSOCKETS WORD…: runs kubectl with one of its protocols.
with() { KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$1 KUBECTL_PORT_FORWARD_WEBSOCKETS=$1 timeout 200 kubectl "${@:2}"; }
# The reader keeps all buffers full up to that of the runtime, and the input continues after the command.
endless_input() {
    local bytes
    bytes=$(with "$1" exec -i dump -- sh -c 'exec 3<&0; cat <&3 >/dev/null 2>&1 & head -c 48000000 /dev/zero' </dev/zero |
        { for _ in $(seq 48); do head -c 1000000 && sleep 0.2; done; } | wc -c) && [ "$bytes" = 48000000 ]
}
slow_process() { [ "$(kubectl exec dump -- cat /dump | with "$1" exec -i dump -- sh -c 'sleep 6; md5sum')" = "$sum" ]; }

readers=()
for websockets in true false; do
    # The rest of the output waits in the last hops.
    arrives 7000000 with $websockets exec dump -- cat /dump &
    readers+=($!)
    [ -n "${KONTIKI_FULL:-}" ] || continue
    endless_input $websockets &
    readers+=($!)
    slow_process $websockets &
    readers+=($!)
done
for reader in "${readers[@]}"; do wait "$reader"; done

if [ -n "${KONTIKI_FULL:-}" ]; then
    for websockets in true false; do
        with $websockets cp dump:dump copy
        with $websockets cp copy dump:/copy
        kubectl exec dump -- cmp /dump /copy
        KUBECTL_PORT_FORWARD_WEBSOCKETS=$websockets kubectl port-forward dump :80 >"forwarded.$websockets" &
        shows 'Forwarding from*' cat "forwarded.$websockets"
        arrives 7000000 curl -sS --noproxy '*' "$(awk 'NR == 1 {print $3}' "forwarded.$websockets")/dump"
        kill $!
        # The container exits while its reader pauses.
        apply v1 Pod "once-$websockets" "spec: {nodeName: $NODE, restartPolicy: Never, containers: [{name: main, image: 'busybox:1.36',
            stdin: true, stdinOnce: true, command: [sh, -c, 'read go; yes \$(printf %0999d 0) | head -n 8000']}]}"
        runs "once-$websockets"
        [ "$(echo go | with $websockets attach -qi "once-$websockets" 2>/dev/null | pausing 1 | wc -c)" = 8000000 ]
        [ "$(kubectl logs "once-$websockets" | pausing 4000000 | grep -c '^0')" = 8000 ]
    done
fi

# The node agent is killed during a command. With SPDY, kubectl once took that for success.
readers=()
for websockets in true false; do
    with $websockets exec dump -- sh -c 'echo begun; sleep 999' >"begun.$websockets" 2>/dev/null &
    readers+=($!)
    shows 'begun' cat "begun.$websockets"
done
crash "$NODE"
for reader in "${readers[@]}"; do
    code=0
    wait "$reader" || code=$?
    [ $code = 1 ]
done
