#!/bin/bash
# Backups and their archives in SeaweedFS, an S3 server that runs outside the cluster.

has weed || exit 0
export AWS_ACCESS_KEY_ID=kontiki AWS_SECRET_ACCESS_KEY=not-a-secret AWS_REGION=test
export AWS_ENDPOINT=http://172.30.0.254:8333 AWS_ALLOW_HTTP=true NO_PROXY=172.30.0.254 no_proxy=172.30.0.254
place=s3://backups/shop
elsewhere() { outside "$KONTIKI" "$@"; }
s3() { fetch --aws-sigv4 aws:amz:test:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"; }

mkdir weed
nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" weed server -dir weed -ip 172.30.0.254 -s3 -master.volumeSizeLimitMB 16 -volume.max 20 \
    -volume.preStopSeconds 0 >weed.log 2>&1 &
store=$!
shows '200' s3 -X PUT -o /dev/null -w '%{http_code}' "$AWS_ENDPOINT/backups"
shows '200' s3 -X PUT -d ready -o /dev/null -w '%{http_code}' "$AWS_ENDPOINT/backups/ready"
AWS_SECRET_ACCESS_KEY=wrong cluster restart server-0
shows '*do not see the variables of this shell (AWS_ACCESS_KEY_ID, *EnvironmentFile=*systemctl edit*' ends 1 admin backup schedule $place
cluster restart server-0

admin backup schedule $place
kubectl create secret generic key --from-literal password=plain-as-day
# These fill several parts of the archive.
head -c 100000 /dev/urandom >random
for number in 1 2 3 4; do
    kubectl create configmap "large-$number" --from-file random
    shows 'revision*' admin restore "configmap/large-$number" --at latest --dry-run
done
moment=$(date -u +%FT%T.%NZ)
objects() { kubectl get secret/key configmap/large-{1,2,3,4} -o 'jsonpath={range .items[*]}{.metadata.uid}{.data}{end}' | cksum; }
key() { kubectl get secret/key -o "jsonpath=$1"; }
data=$(key '{.data}') uid=$(key '{.metadata.uid}')
remove secret/key
shows '*+ secrets/key*' admin restore secret/key --at "$moment"
[ "$(key '{.data}')" = "$data" ]
# With its earlier uid, the tokens that were bound to it would be valid again.
[ "$(key '{.metadata.uid}')" != "$uid" ]
before=$(objects)

shows '*BackupKeysNotExported*' ends 3 admin status
admin backup export-keys "$FOLDER/keys"
elsewhere backup verify --boot --keys keys $place
shows '*Z  yes *' elsewhere backup list $place
shows '*Backup*Z, verified*archived to s3://backups/shop*' ends 0 admin status
AWS_SECRET_ACCESS_KEY=wrong shows '*s3://backups/shop*403*' ends 8 elsewhere backup list $place

# An outage of the store delays the archive, and neither stops the cluster nor leaves a gap.
kill -STOP $store
kubectl create configmap during-outage
kill -CONT $store
shows 'revision*' admin restore configmap/during-outage --at latest --dry-run

cluster kill server-0
rm -r server-0/server
elsewhere restore --cluster --from $place --keys keys --at latest --data-dir server-0
cluster restart server-0
[ "$(objects)" = "$before" ]
kubectl get configmap during-outage
kill -KILL $store
