#!/bin/bash
# kured reboots three servers and a worker node in turn. A client on each node repeats no request, and none fails. No notification
# is sent. While one server is down, kured leaves the others alone.
# PROJECTS/kured has the release manifest kured.yaml and the static program kured.
#
# The hosts of a local cluster have no systemd, so this script shuts a host down and starts it when kured has asked for that.
# tests/vm/upkeep.sh has a reboot under systemd.

published=$PROJECTS/kured hosts=(server-0 server-1 server-2 agent-0)

# prepare_host HOST: gives it the programs and the unit that an installed host has.
prepare_host() {
    # kured enters the mounts of process 1, and runs systemctl there. They must be those of the host, and not of this machine.
    on "$1" test /proc/1/ns/mnt -ef /proc/self/ns/mnt
    [ "$(on "$1" readlink /proc/1/ns/pid)" != "$(readlink /proc/self/ns/pid)" ]

    local files=$FOLDER/$1.files
    install -D /dev/stdin "$files/bin/systemctl" <<END
#!/bin/sh
case \$1 in
    reboot) touch $FOLDER/$1.stopping ;;
    is-system-running) if [ -e $FOLDER/$1.stopping ]; then echo stopping; else echo running; fi ;;
    *) exit 1 ;;
esac
END
    install /dev/stdin "$files/bin/kontiki" <<<"#!/bin/sh"$'\n'"exec $KONTIKI \"\$@\" --data-dir $FOLDER/$1"
    install -D /dev/stdin "$files/units/kontiki.service" <<<"ExecStart=/usr/local/bin/kontiki ${1%-*}"

    on "$1" mount -t overlay overlay -o "lowerdir=$files/bin:/usr/bin" /usr/bin
    on "$1" mount --bind "$files/units" /etc/systemd/system
    on "$1" cmp /bin/systemctl "$files/bin/systemctl"
}

readiness() { field "node/$1" '.status.conditions[?(@.type=="Ready")].status'; }
stopping() { find . -maxdepth 1 -name '*.stopping' -printf '%f\n' | sed 's/.stopping//'; }
cordoned() { field nodes '.items[?(@.spec.unschedulable)].metadata.name'; }
has_ended() { ! grep -qs '^State:.[^ZX]' "/proc/$1/status"; }
messages() { grep -v '^beat$' messages.txt || true; }

# reboot_host HOST: does what systemd and the machine would.
reboot_host() {
    local service
    service=$(<"$1/kontiki.pid")
    on "$1" rm /var/run/reboot-required
    kill "$service"
    eventually has_ended "$service"
    cluster kill --containers "$1"
    cluster fault partition "$1"

    shows '@(Unknown|False)' readiness "$1"
    PATIENCE=0 shows "$1" cordoned
    rm "$1.stopping"
    cluster fault heal "$1"
    cluster restart "$1" --timeout "$PATIENCE"
}

step 'start an application, a pod with a volume, and the clients'
with_shell client
install -D -t client/usr/bin /usr/bin/curl
with_libraries client /usr/bin/curl
load_image example.com/client:1 client

# The application needs what it needs for any drain: a second pod, and a pause in which the nodes learn that a pod is leaving.
apply apps/v1 Deployment web "spec: {replicas: 2, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}},
    spec: {terminationGracePeriodSeconds: 11, containers: [{name: main, image: 'busybox:1.36', command: [httpd, -f, -h, /etc],
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2, timeoutSeconds: 10}, lifecycle: {preStop: {sleep: {seconds: 10}}}}]}}}"
kubectl create poddisruptionbudget web --selector app=web --min-available 1 >/dev/null
kubectl expose deployment web --port 80 >/dev/null
kubectl create ingress web --rule='web.example/*=web:80' >/dev/null
apply apps/v1 StatefulSet store "spec: {selector: {matchLabels: {app: store}}, template: {metadata: {labels: {app: store}},
    spec: {containers: [{name: main, $WAITS, volumeMounts: [{name: data, mountPath: /data}]}]}},
    volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}}]}"
kubectl rollout status deployment/web --timeout "${PATIENCE}s" >/dev/null
eventually kubectl exec store-0 -- sh -c 'echo kept >/data/file'
for address in $(field nodes '.items[*].status.addresses[0].address'); do
    eventually fetch --fail -H 'Host: web.example' "http://$address/hosts"
done

kubectl create rolebinding clients --clusterrole edit --serviceaccount default:default >/dev/null
kubectl create configmap written >/dev/null
kubectl create -f - >/dev/null <<END
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: clients}
spec:
  selector: {matchLabels: {app: clients}}
  template:
    metadata: {labels: {app: clients}}
    spec:
      volumes: [{name: results, hostPath: {path: $FOLDER/results, type: DirectoryOrCreate}}]
      containers:
      - name: main
        image: example.com/client:1
        volumeMounts: [{name: results, mountPath: /results}]
        env:
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        command:
        - sh
        - -c
        - |
          trap exit TERM
          cd /var/run/secrets/kubernetes.io/serviceaccount
          ask() { echo "\$1 \$(shift && curl -sS -m 60 -o /dev/null -w '%{http_code}' "\$@" 2>&1 | tr '\n' ' ') at \$(date +%T)" >>/results/\$NODE; }
          while sleep 0.5; do
            ask service http://web/hosts
            ask ingress -H 'Host: web.example' "http://\$ADDRESS/hosts"
            ask write --cacert ca.crt -H "Authorization: Bearer \$(cat token)" -X PATCH -H 'Content-Type: application/merge-patch+json' \\
              -d "{\"data\": {\"\$NODE\": \"\$RANDOM\"}}" https://kubernetes.default/api/v1/namespaces/default/configmaps/written
          done
END
kubectl rollout status daemonset/clients --timeout "${PATIENCE}s" >/dev/null

# The receiver outlasts the hosts.
nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" python3 -Bu "$HERE/programs/chat.py" 8099 172.30.0.254 >messages.txt &
"$KONTIKI" config set 'notify-url=http://172.30.0.254:8099/#format=slack' 'heartbeat-url=http://172.30.0.254:8099/#every=15s' >/dev/null
eventually grep -x beat messages.txt

step 'install kured'
for host in "${hosts[@]}"; do prepare_host "$host"; done
with_shell kured
install -D -t kured/usr/bin "$published/kured" /usr/bin/nsenter
with_libraries kured /usr/bin/nsenter
load_image "$(image_in "$published/kured.yaml" kured)" kured
kubectl apply -f "$published/kured.yaml" >/dev/null
kubectl -n kube-system patch daemonset kured --patch-file "$VALUES/kured.yaml" >/dev/null
# By default, it looks once an hour.
kubectl -n kube-system set env daemonset/kured KURED_PERIOD=15s >/dev/null
kubectl -n kube-system rollout status daemonset/kured --timeout "${PATIENCE}s" >/dev/null

for host in "${hosts[@]}"; do on "$host" touch /var/run/reboot-required; done
for _ in "${hosts[@]}"; do
    shows '?*' stopping
    host=$(stopping)
    step "$host reboots"
    reboot_host "$host"
    echo "$host" >>rebooted.txt
done
shows '' cordoned
[ "$(sort rebooted.txt | xargs)" = 'agent-0 server-0 server-1 server-2' ]
shows kept kubectl exec store-0 -- cat /data/file
eventually admin status

step 'count the requests'
remove daemonset clients --cascade=foreground
awk '{all[$1]++; failed[$1] += $2 != 200} END {for (way in all) printf "%s: %d of %d requests failed\n", way, failed[way], all[way]}' results/*
PATIENCE=0 shows '' grep -v '^[a-z]* 200 ' results/*
PATIENCE=0 shows '' messages

step 'a server fails, and another one needs a reboot'
cluster kill --containers server-2
shows '*ServerUnreachable*' messages
on server-0 touch /var/run/reboot-required
kured=$(kubectl -n kube-system get pods -l name=kured --field-selector spec.nodeName=server-0 -o name)
checks() { kubectl -n kube-system logs "$kured" | grep -c 'Reboot not required' || true; }
earlier=$(checks)
has_checked_twice() { [ "$(checks)" -ge $((earlier + 2)) ]; }
eventually has_checked_twice
PATIENCE=0 shows '' cordoned

cluster restart server-2 --timeout "$PATIENCE"
shows server-0 stopping
step 'done'
