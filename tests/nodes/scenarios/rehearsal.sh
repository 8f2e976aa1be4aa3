#!/bin/bash
# `local create --from` beside its original: pods run with the data of their volumes, and reach nothing outside.

copy=${FOLDER##*/}-c backups=$FOLDER/backups
code=0
trap 'code=$?; "$KONTIKI" local delete -q "$copy"; (exit $code) && :; finish' EXIT
claim() { apply v1 PersistentVolumeClaim "$1, annotations: {${2:-}}" 'spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}'; }
contents() { find "$backups" -printf '%p %s %T@\n' | sort; find "$backups" -type f | sort | xargs cksum; }
of_copy() { kubectl --kubeconfig "${FOLDER%/*}/$copy/kubeconfig" "$@"; }

claim data
claim cache 'kontiki.local/backup-interval: never'
site web server-0
kubectl create secret generic key --from-literal password=plain-as-day >/dev/null
pod shop 'volumeMounts: [{name: data, mountPath: /data}, {name: cache, mountPath: /cache}]' \
    'volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: cache, persistentVolumeClaim: {claimName: cache}}]'
"$KONTIKI" image push -q --name example.com/own:1 "$CACHE/images/busybox.tar" >/dev/null
kubectl run own --image example.com/own:1 --overrides '{"spec": {"terminationGracePeriodSeconds": 0}}' -- sleep 9999 >/dev/null
runs shop
kubectl exec shop -- sh -c 'echo rope | tee /data/orders >/cache/orders'
"$KONTIKI" backup create "$backups" >/dev/null
"$KONTIKI" backup export-keys keys >/dev/null
kubectl exec shop -- sh -c 'echo sail >>/data/orders'
before=$(contents)

create=("$KONTIKI" local create "$copy" --offline --from "$backups" --keys keys --image "$CACHE/images/busybox.tar")
"${create[@]}" >/dev/null 2>report
shows '*cache in default starts without its data*default/data is restored on server-0*pass --local *' cat report
shows '*exists*never replaces*' ends 7 "${create[@]}"
shows 'rope' of_copy exec shop -- cat /data/orders
# The pushed image comes from the backups, whose key the copy does not keep.
shows '*image default/example.com/own:1 *backup *' cat report
shows 'runs' of_copy exec own -- echo runs
shows '*own:1*server-0*' "$KONTIKI" image list --local "$copy"
eventually test ! -e "${FOLDER%/*}/$copy/server-0/server/restored-images.json"
shows '0' of_copy exec shop -- sh -c 'ls /cache | wc -l'
web=$(field service/web .spec.clusterIP)
shows "*$web*" of_copy exec shop -- nslookup web.default.svc.cluster.local
shows 'web' of_copy exec shop -- timeout 2 wget -qO- "$web"
shows 'gone' sh -c "test -e '${FOLDER%/*}/$copy/server-0/server/restored.json' || echo gone"

# One flag selects the copy. A command that replaces data does not guess between the copy and the server on its host.
shows '*copy-of*cluster*' "$KONTIKI" config get --local "$copy"
shows '*data*' ends 0 "$KONTIKI" volume list --local "$copy"
shows "*--local $copy*" ends 2 "$KONTIKI" image push --name "$copy" busybox:1.36
echo "data-dir: $FOLDER/server-0" >original.yaml
on_original() { KONTIKI_CONFIG=$FOLDER/original.yaml on server-0 "$KONTIKI" "$@"; }
for words in 'restore -n default --at latest' 'volume recover --from-node server-0'; do
    # shellcheck disable=SC2086
    KUBECONFIG=${FOLDER%/*}/$copy/kubeconfig shows '*cannot tell which cluster*--data-dir*' ends 2 on_original $words
done
shows '*nothing was changed*' ends 0 on_original restore -n default --at latest --dry-run

# The way out of the copy is simulated by a further address in the namespace of its switch.
switch=kontiki-$copy
ip -n "$switch" address add 192.0.2.1/32 dev lo
ip -n "$switch-server-0" route add default via 172.30.0.254
nsenter "--net=/run/netns/$switch" busybox httpd -f -p 192.0.2.1:80 -h "$FOLDER" &
echo outside >index.html
shows 'outside' nsenter "--net=/run/netns/$switch-server-0" curl -s --noproxy '*' -m 2 192.0.2.1
shows '*No route to host*' of_copy exec shop -- timeout 2 wget -qO- 192.0.2.1
shows '*NXDOMAIN*' of_copy exec shop -- nslookup example.com.
"$KONTIKI" config set --local "$copy" copy-egress=192.0.2.0/24 >/dev/null
shows 'outside' of_copy exec shop -- timeout 2 wget -qO- 192.0.2.1
"$KONTIKI" config unset --local "$copy" copy-egress >/dev/null
shows '*No route to host*' of_copy exec shop -- timeout 2 wget -qO- 192.0.2.1
shows '*is a copy*network of its host*' of_copy run bypass --image busybox:1.36 --overrides '{"spec": {"hostNetwork": true}}'
"$KONTIKI" local stop -q "$copy"
"$KONTIKI" local start -q "$copy" --allow-egress >/dev/null
ip -n "$switch-server-0" route replace default via 172.30.0.254
shows 'outside' of_copy exec shop -- timeout 2 wget -qO- 192.0.2.1

shows '*is a copy*' ends 7 "$KONTIKI" backup create "$backups" --name "$copy"
of_copy exec shop -- sh -c 'echo oar >/data/orders'

# The copy is another cluster, and gets the data and the objects of its original with the keys of that.
from_original() { "$KONTIKI" restore --from "$backups" --keys keys --at latest --local "$copy" "$@"; }
PATIENCE=0 shows '*default/data is restored*undo: *' ends 0 from_original --volumes pvc/data
shows 'rope' of_copy exec shop -- cat /data/orders
of_copy delete pod/shop pvc/data secret/key >/dev/null
PATIENCE=0 shows '*persistentvolumeclaims/data gets a new, empty volume*' ends 0 from_original -n default --dry-run
PATIENCE=0 shows '*+ secrets/key*default/data is restored*default/cache has no backup*' ends 3 from_original --volumes -n default
shows 'rope' of_copy exec shop -- cat /data/orders
shows "$(printf plain-as-day | base64)" of_copy get secret key -o 'jsonpath={.data.password}'
shows "!($(field pvc/data .spec.volumeName))" of_copy get pvc data -o 'jsonpath={.spec.volumeName}'
secrets=$(python3 -c 'import json; keys = json.load(open("keys")); print(keys["volumePassword"], keys["encryption.key"].split()[1], sep="\n")')
PATIENCE=0 shows '' grep -rlsF -D skip "$secrets" "${FOLDER%/*}/$copy"/server-0/{server,kontiki.log}
PATIENCE=0 shows '*recorded about itself*' ends 7 from_original -n kube-system configmap/kontiki-settings

# A former copy stays out of the repositories of its original, whose volumes have the same names.
"$KONTIKI" config set --local "$copy" copy-of= >/dev/null
cp -a "$backups" "$backups-2"
PATIENCE=0 shows '*from which this one was copied*' "$KONTIKI" backup create "$backups-2" --local "$copy"
test "$(kubectl exec shop -- cat /data/orders | xargs)" = 'rope sail'
test "$(contents)" = "$before"
