#!/bin/bash
# What cannot be imported is named, is not in the new cluster, and needs the consent of the user.
# shellcheck source=tests/server/imports/prelude.sh
. "$REPOSITORY/tests/server/imports/prelude.sh"

orphan='"metadata": {"ownerReferences": [{"apiVersion": "apps/v1", "kind": "Deployment", "name": "gone", "uid": "gone"}]}'
datastore '["server", "--kube-apiserver-arg", "etcd-servers-overrides=/events#https://a,apps/deployments#https://b"]' <<END
/calico/pool 1
/registry/configmaps/default/a {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "default", "name": "b"}}
/registry/configmaps/default/cut {"apiVersion":
/registry/events/default/cut {"apiVersion":
leasecandidates a coordination.k8s.io/v1beta1 LeaseCandidate {}
serviceaccounts default/a v1 ServiceAccount {"colour": "red"}
replicasets default/left apps/v1 ReplicaSet {$orphan}
$(definition carts example.com Cart true '' '"conversion": {"strategy": "Webhook"}')
example.com/carts default/early example.com/v0 Cart {}
END
shows '*nothing was changed*' kontiki import state.db --data-dir data
[ ! -e data ]
checks
promise OTHER_ETCD 'the file lacks them' loss apps/deployments
promise OTHER_ETCD_OF_EVENTS 'the file lacks them' note
promise FOREIGN_KEYS 'they are not imported' loss /calico/pool
promise MISPLACED 'are not imported' loss /registry/configmaps/default/a
promise UNREADABLE 'cannot be read' loss /registry/configmaps/default/cut
promise UNREADABLE_EVENTS 'cannot be read' note
promise UNSERVED 'does not serve' loss LeaseCandidate
promise UNKNOWN_FIELD 'does not know the field' loss colour serviceaccounts/default/a
# apiserver/restoration has the rest of these two texts, and tests/server/returning shows what they say.
promise OBJECTS_LOST 'Each of these' loss 'is left out' carts/default/early
promise OBJECTS_AFFECTED 'Each of these' note 'garbage collector' replicasets/default/left
has serviceaccounts=1 carts.example.com=0
lacks configmaps= events= deployments.apps= leasecandidates=

echo 'configmaps default/last v1 ConfigMap {}' | LOG=1 datastore '["server"]'
cp state.db copy.db
imports copy.db --check
promise LOG_MISSING 'No file with the ending -wal'
promise LOG_MISSING 'it contains the last writes'
lacks configmaps=
head -c -100 state.db-wal >copy.db-wal
imports copy.db --check --accept-losses
promise LOG_DAMAGED 'the last writes may be missing' loss
promise LOG_DAMAGED 'copy both files again'
lacks configmaps=
rm copy.db*
cp state.db copy.db && cp state.db-wal copy.db-wal
imports copy.db --check
has configmaps=1
lacks LOG_

# The finalizer of load balancers stays if its controller may be another one than that of k3s.
for arguments in '["server", "--disable-cloud-controller"]' '["server", "--disable", "servicelb"]' ''; do
    balancer default/web 7 80 | datastore "$arguments"
    checks
    promise FINALIZER_KEPT 'Kontiki does not remove the finalizer' load-balancer-cleanup services/default/web
done
