#!/bin/bash
# The keys that encrypt objects at rest, on three servers.

# keys HOST: prints the state of each key that encrypts objects.
keys() { admin_on "$1" secrets status | awk '$3 ~ /^(current|old)$/ {print $3}' | xargs; }
# encrypted: prints the number of encrypted objects.
encrypted() { admin secrets status | awk '$3 ~ /^(current|old)$/ {sum += $2} END {print sum}'; }
values() { kubectl get secrets,configmaps -l test -o 'jsonpath={.items[*].data}'; }

for number in $(seq 200); do
    echo "--- {apiVersion: v1, kind: Secret, metadata: {name: s$number, labels: {test: x}}, stringData: {word: w$number}}"
done | sed 's/^--- /---\n/' | "$KONTIKI" apply --atomic -f - >/dev/null
apply v1 ConfigMap 'settings, labels: {test: x}' 'data: {word: plain-as-day}'
before=$(values)
moment=$(date -u +%FT%T.%NZ)
first=$(head -n 1 server-0/server/encryption.key)

# No request fails during a rotation, and no update is overwritten by it.
kubectl create secret generic counter
(for number in $(seq 9999); do
    [ ! -e enough ] || break
    kubectl patch secret counter -p "stringData: {'$number': x}" >/dev/null
    kubectl create secret generic "load-$number" --from-literal a=b -o name
done) >written &
shows 'secret/*' cat written
shows '*wrote * objects again*also open the later backups*' ends 0 admin_on server-1 secrets rotate-key
touch enough
wait $!
xargs kubectl get <written >/dev/null
shows "$(wc -l <written)" kubectl get secret counter -o 'go-template={{len .data}}'
for host in server-0 server-1 server-2; do
    [ "$(keys $host)" = current ]
    [ "$(head -n 1 $host/server/encryption.key)" != "$first" ]
done
[ "$(values)" = "$before" ]
shows '*word: dzE=*' "$KONTIKI" get secret/s1 --at "$moment" -o yaml

# A server that misses a key could not read the objects, so all of them must take part.
cluster kill server-2
ends 7 admin_on server-1 cert rotate-ca >stopped &
ends 7 admin_on server-1 secrets prune-keys --yes >unanswered &
shows '*172.30.0.3*' ends 7 admin secrets rotate-key
shows '*the rotation has stopped*172.30.0.3*' cat stopped
shows '*do not answer: 172.30.0.3*' cat unanswered
cluster restart server-2
abandoned=$(tail -n 1 server-0/server/encryption.key | cut -d ' ' -f 1)
shows "*$abandoned *unfinished*" ends 7 admin secrets prune-keys

admin backup create "$FOLDER/copy" >/dev/null
shows '' grep -rl plain-as-day copy
secrets=$(encrypted)
"$KONTIKI" config set encrypt-resources=configmaps >/dev/null
admin secrets reencrypt >/dev/null
[ "$(encrypted)" = $((secrets + $(kubectl get configmaps -A --no-headers | grep -cv '^kube-system  *kontiki-'))) ]

echo first >kms.sock.key
/usr/bin/python3 -Bu "$HERE/programs/kms.py" "$FOLDER/kms.sock" >kms.calls &
provider=$!
shows 'ready' cat kms.calls
KONTIKI_KMS_ENDPOINT=unix://$FOLDER/kms.sock cluster restart server-0
shows '*wrapped by unix://*' admin secrets status
echo second >kms.sock.key
admin_on server-1 secrets rotate-key >/dev/null
shows '*encrypt second*' cat kms.calls
shows '' grep -Ff <(cut -d ' ' -f 2 server-1/server/encryption.key) server-0/server/encryption.key
crash server-0
shows "$(keys server-1)" keys server-0
[ "$(values)" = "$before" ]

# Only the key that has never encrypted anything is removed. The backup from before the last rotation carries its keys.
ids() { grep -v '^kms ' "$1/server/encryption.key" | cut -d ' ' -f 1 | sort; }
all=$(ids server-1)
shows "*$abandoned *unused*nothing was removed*" ends 7 admin secrets prune-keys
[ "$(ids server-1)" = "$all" ]
ends 7 admin secrets prune-keys --yes >pruned
grep -q "^$abandoned *removed" pruned
grep -q "^${first%% *} *needed *the history of server" pruned
shows '' grep backups pruned
for host in server-0 server-1 server-2; do [ "$(ids $host)" = "$(grep -v "$abandoned" <<<"$all")" ]; done
shows '*word: dzE=*' "$KONTIKI" get secret/s1 --at "$moment" -o yaml

# Without its provider, a server does not start, and it does not fall back to a new key.
kill $provider
cluster kill server-0
cp server-0/server/encryption.key wrapped
shows '*cannot use the KMS provider*' ends 9 outside "$KONTIKI" server --no-agent --data-dir server-0
cmp wrapped server-0/server/encryption.key
