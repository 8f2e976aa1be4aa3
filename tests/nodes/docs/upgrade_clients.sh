#!/bin/bash
# The parts of upgrade.sh in which a pod on each node sends requests: by name, to the address of a Service, and through the
# Ingress of its own node. No request is repeated.
# shellcheck disable=SC2154

all_clients_work() {
    local pod
    for pod in $(kubectl get pods -l app=clients -o name); do
        [ "$(kubectl logs "$pod" --tail=9 | grep -o '^[a-z]* ok' | sort -u | wc -l)" = 3 ] || return
    done
}

# The resolver of the pods is patient, so that a slow machine shows in the times and fails no lookup.
start_clients() {
    kubectl create service clusterip clients --tcp=80:8080
    kubectl create ingress clients --rule='clients.example/*=clients:80'
    kubectl create -f - <<'END'
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: clients}
spec:
  selector: {matchLabels: {app: clients}}
  template:
    metadata: {labels: {app: clients}}
    spec:
      terminationGracePeriodSeconds: 1
      dnsConfig: {options: [{name: attempts, value: "5"}]}
      containers:
      - name: main
        image: busybox:1.36
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
        command:
        - sh
        - -c
        - |
          get() { wget -q -O /dev/null --header 'Host: clients.example' "http://$1/"; }
          ask() {
            until get "$2" 2>/dev/null; do sleep 0.5; done
            while sleep 0.2; do
              read -r began _ </proc/uptime
              if get "$2"; then result=ok; else result=failed; fi
              read -r ended _ </proc/uptime
              echo "$1 $result $began $ended"
            done
          }
          echo works >/tmp/index.html
          ask name clients & ask service "$CLIENTS_SERVICE_HOST" & ask ingress "$NODE" &
          exec httpd -f -p 8080 -h /tmp
END
    kubectl rollout status daemonset/clients --timeout=200s
    PATIENCE=200 eventually all_clients_work
}

count_failures() {
    # A request that still waits is not in the log.
    eventually all_clients_work
    kubectl logs -l app=clients --tail=-1 >/run/clients
    awk '$2 ~ /^(ok|failed)$/ {all[$1]++; failed[$1] += $2 == "failed"; if ($4 - $3 > slowest[$1]) slowest[$1] = $4 - $3}
        END {for (way in all) printf "%s: %d of %d requests failed, the slowest took %.2f s\n", way, failed[way], all[way], slowest[way]}' \
        /run/clients | sort | tee "$shared/clients"
    [ "$(grep -c ': 0 of' "$shared/clients")" = 3 ] || { grep -v ' ok ' /run/clients && false; }
}

three_servers() {
    gives 0 '3 of 3 hosts' apply "$shared/release"
}

alone() {
    gives 0 '1 of 1 host' apply "$shared/release"
    run new alone
}
