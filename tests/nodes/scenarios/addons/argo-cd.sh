#!/bin/bash
# Argo CD syncs an application from a Git server with hooks and server-side diff, heals a change and prunes a removed file. It
# stays quiet after a restore of the namespace, of the Application, and of the whole cluster, and still sees later changes.
# The cluster has one server and one agent. The program is CACHE/argocd-cli/bin/argocd, and Redis and Git are those of this
# machine. With PROJECTS, the installation is the published install.yaml in PROJECTS/manifests/argo-cd.yaml, without Dex.
# Otherwise it is argo-cd-packaged.yaml.

argo() { kubectl -n argocd "$@"; }
shop() { kubectl -n shop "$@"; }
app() { argo get application shop -o "jsonpath=$1"; }

step images
mkdir install
if [ -n "${PROJECTS:-}" ]; then
    sed 's/imagePullPolicy: Always/imagePullPolicy: IfNotPresent/' "$PROJECTS/manifests/argo-cd.yaml" >install/all.yaml
    without_dex='replicas: [{name: argocd-dex-server, count: 0}]'
else
    cp "$HERE/addons/argo-cd-packaged.yaml" install/all.yaml
fi
load_argo_cd_images install/all.yaml

step installation
# The controller outlives the loss of the server with its cache, and reaches the repository server across nodes.
on_node() {
    echo "- patch: '{apiVersion: apps/v1, kind: $1, metadata: {name: $2},
        spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: $3}}}}}'"
}
cat >install/kustomization.yaml <<END
resources: [all.yaml]
${without_dex:-}
patches:
$(on_node StatefulSet argocd-application-controller agent-0)
$(on_node Deployment argocd-repo-server server-0)
END
kubectl create namespace argocd
argo apply --server-side -k install >/dev/null

# The Git server also records the runs of hooks, outside the objects that a restore changes.
shows '*default*' kubectl get serviceaccounts
# shellcheck disable=SC2016
kubectl run git --image example.com/git:1 --overrides '{"spec": {"nodeName": "agent-0"}}' -- sh -c '
    git init -q -b main /srv/shop; mkdir -p /www/cgi-bin; cd /www; touch hooks
    printf "#!/bin/sh\necho \$QUERY_STRING >>/www/hooks; echo" >cgi-bin/record; chmod +x cgi-bin/record; httpd
    exec git daemon --export-all --base-path=/srv'
apply v1 Service git 'spec: {selector: {run: git}, ports: [{name: git, port: 9418}, {name: http, port: 80}]}'
hooks() { kubectl exec git -- xargs -a /www/hooks; }
shows '' hooks
shows 'true+( true)' argo get pods -o 'jsonpath={.items[*].status.containerStatuses[*].ready}'
argo wait --for condition=Ready pods --all --timeout 300s >/dev/null

argo patch service argocd-server -p 'spec: {type: NodePort, ports: [{port: 443, nodePort: 30443}]}'
password=$(argo get secret argocd-initial-admin-secret -o 'jsonpath={.data.password}' | base64 -d)
api() { fetch -kf -m 60 -H "Authorization: Bearer ${token:-}" "https://172.30.0.101:30443/api/v1/$1" "${@:2}"; }
log_in() { api session --json "{\"username\": \"admin\", \"password\": \"$password\"}" -o session; }
eventually log_in
token=$(jq -r .token session)

# refresh: makes the controller fetch from Git and compare without cached results, and waits until it has.
refresh() {
    argo annotate application shop argocd.argoproj.io/refresh=hard --overwrite >/dev/null
    shows '' app '{.metadata.annotations.argocd\.argoproj\.io/refresh}'
}

# commit: replaces the files on the Git server with the folder `files`, and sets `revision`.
commit() {
    revision=$(tar c -C files . | kubectl exec -i git -- sh -ec 'cd /srv/shop; rm -f ./*; tar xo; git add -A
        git -c user.name=test -c user.email=test@example.com commit -qm change; git rev-parse HEAD')
}

# is_synced: waits until the last commit is Synced and Healthy, with no operation and no condition.
is_synced() {
    shows "$revision Synced Healthy" \
        app '{.status.sync.revision} {.status.sync.status} {.status.health.status}{.operation}{.status.conditions}'
}

# cached KIND: prints the names of the application's objects in the controller's cache.
cached() {
    api applications/shop/resource-tree | jq -r --arg kind "$1" '[.nodes[] | select(.kind == $kind).name] | sort | join(" ")'
}

settings() { echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {version: '$1'}}" >files/settings.yaml; }

step 'first sync, with client-side apply'
mkdir files
cp "$HERE/addons/argo-cd-shop.yaml" files/shop.yaml
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: extra}}' >files/extra.yaml
settings 1
# Each hook reports the version that is in the cluster when it runs.
for phase in PreSync PostSync; do
    cat >files/$phase.yaml <<END
apiVersion: batch/v1
kind: Job
metadata: {name: ${phase,,}, annotations: {argocd.argoproj.io/hook: $phase}}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: hook
          image: busybox:1.36
          command: [sh, -c, 'wget -qO- http://git.default.svc.cluster.local/cgi-bin/record?$phase:\${version:-none}']
          envFrom: [{configMapRef: {name: settings, optional: true}}]
END
done
commit
kubectl create namespace shop
argo apply -f - <<END
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: shop
  annotations: {argocd.argoproj.io/compare-options: ServerSideDiff=true}
  finalizers: [resources-finalizer.argocd.argoproj.io]
spec:
  project: default
  source: {repoURL: 'git://git.default.svc.cluster.local/shop', targetRevision: main, path: .}
  destination: {server: 'https://kubernetes.default.svc', namespace: shop}
  syncPolicy: {automated: {prune: true, selfHeal: true}}
END
runs='PreSync:none PostSync:1'
shows "$runs" hooks
is_synced
page() { fetch -H 'Host: shop.example.com' 172.30.0.1/version; }
shows 1 page
shows 'extra settings' cached ConfigMap

step 'server-side diff'
# Only the API server knows that the field is immutable, so this error shows that the comparison has asked it.
sed -i 's/{app: web}/{app: other}/' files/shop.yaml
commit
refresh
shows '*ComparisonError*spec.selector*field is immutable*' app '{range .status.conditions[*]}{.type} {.message}{end}'
cp "$HERE/addons/argo-cd-shop.yaml" files/shop.yaml
commit
refresh
is_synced
[ "$(hooks)" = "$runs" ]

step 'pruning, with server-side apply'
argo patch application shop --type merge -p 'spec: {syncPolicy: {syncOptions: [ServerSideApply=true]}}'
rm files/extra.yaml
settings 2
commit
refresh
runs+=' PreSync:1 PostSync:2'
shows "$runs" hooks
is_synced
shows '*NotFound*' shop get configmap extra
shows 'settings' cached ConfigMap

now() { date -u +%FT%T.%NZ; }
# written SINCE: prints the objects of the application that Argo CD has changed, according to Kontiki's history.
written() {
    "$KONTIKI" diff --all -n shop --from "$1" -o json |
        jq -r '[.changes[] | select(.user | endswith(":argocd-application-controller")).name] | unique | join(" ")'
}

# heals: changes two objects by hand. Argo CD changes them back, writes nothing else, and runs no hook.
heals() {
    local since
    since=$(now)
    shop patch configmap settings -p 'data: {version: manual}'
    shop patch cronjob report -p 'spec: {schedule: "@monthly"}'
    shows '2 @yearly' shop get configmap/settings cronjob/report -o 'jsonpath={.items[0].data.version} {.items[1].spec.schedule}'
    is_synced
    shows 'report settings' written "$since"
    [ "$(hooks)" = "$runs" ]
}
step healing
heals

managed() { shop get -f files -o json --show-managed-fields; }
# content: prints the objects of the application with their owners of fields, without what their controllers write.
content() {
    managed | jq -S '.items[] | del(.status, .metadata.resourceVersion) | del(.metadata.managedFields[] | select(.subresource))
        | del(select(.kind == "ServiceAccount" or .kind == "Secret").metadata.uid)'
}
syncs() { app '{.status.operationState.startedAt} {.status.operationState.phase} {.status.history[*].id}'; }
compared() { refresh && app '{.status.sync.status}'; }
controller() { argo get pod argocd-application-controller-0 -o 'jsonpath={.status.containerStatuses[0].containerID}'; }

# stays_quiet SINCE: Argo CD has written nothing and run no hook, and three more comparisons start no sync.
stays_quiet() {
    local before
    # A comparison fails while the repository server starts, and Argo CD would repeat it only minutes later.
    shows Synced compared
    is_synced
    before=$(syncs)
    for _ in 1 2 3; do refresh; done
    is_synced
    [ "$(syncs)" = "$before" ]
    [ "$(hooks)" = "$runs" ]
    shows '' written "$1"
    diff before.json <(content)
    shows 2 page
}
content >before.json
stays_quiet "$(now)"
process=$(controller)

step 'restore of the namespace from the history'
# Argo CD tries to heal the loss, but may not create the namespace.
shop exec db-0 -- sh -c 'echo kept >/data/file'
moment=$(now)
remove namespace shop
shows 'OutOfSync' app '{.status.sync.status}'
since=$(now)
admin restore -n shop --at "$moment"
stays_quiet "$since"
shows kept shop exec db-0 -- cat /data/file
heals

step 'restore of a deleted Application'
# Its finalizer deletes the objects. They come back first, so that the Application finds nothing to do.
content >before.json
moment=$(now) last=$(syncs)
remove -n argocd application shop
shows '*NotFound*' shop get deployment web
since=$(now)
admin restore -n shop --at "$moment"
admin restore -n argocd applications.argoproj.io/shop --at "$moment"
stays_quiet "$since"
[ "$(syncs)" = "$last" ]

step 'restore of the cluster from a backup'
admin backup schedule "$FOLDER/backups" >/dev/null
admin backup export-keys "$FOLDER/keys"
kubectl create configmap archived
shows 'revision*' admin restore configmap/archived --at latest --dry-run
moment=$(now)
# dependent NAME: creates an object that Argo CD shows with the application, and does not manage.
dependent() {
    apply v1 ConfigMap "$1, namespace: shop, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web,
        uid: $(shop get deployment web -o 'jsonpath={.metadata.uid}')}]" 'data: {}'
}
# The cache gets ahead of the backup. No event will tell it that this object is gone.
dependent lost
shows 'lost settings' cached ConfigMap
cluster kill --containers server-0
rm -r server-0/server
"$KONTIKI" restore --cluster --from backups --keys keys --at "$moment" --data-dir server-0
since=$(now)
cluster restart server-0
shows '*NotFound*' shop get configmap lost
shows 'settings' cached ConfigMap
stays_quiet "$since"
[ "$(syncs)" = "$last" ]

step 'changes after the restore'
dependent later
shows 'later settings' cached ConfigMap
heals
settings 3
commit
refresh
shows "$runs PreSync:2 PostSync:3" hooks
is_synced
[ "$(controller)" = "$process" ]
shows '*healthy*2 of 2 Ready*' ends 0 admin status
