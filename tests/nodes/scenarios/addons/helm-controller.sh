#!/bin/bash
# k3s's Helm controller is deployed from the folder of manifests, with the files in examples/addons/helm-controller. Its Jobs
# install, upgrade and uninstall charts from a HelmChart itself, from an HTTP repository and from an OCI registry.
# The folder PROJECTS/helm-controller has the manifest deploy-cluster-scoped.yaml, the static program helm-controller, the script
# `entry` of klipper-helm, and the program docker-registry. The image of the Jobs gets helm, bash and jq from this machine, and has
# no plugins of helm.

published=$PROJECTS/helm-controller
manifests=server-0/server/manifests
# The registry and the repository run outside the cluster.
registry=172.30.0.254:5000
repository=172.30.0.254:8000

load_images() {
    install -D -t controller/usr/bin "$published/helm-controller"
    load_image "$(image_in helm-controller.yaml helm-controller)" controller

    with_shell job
    install -t job/bin /bin/bash
    install -D -t job/usr/bin "$published/entry" /usr/bin/jq
    install "$CACHE/clients/helm-4" job/usr/bin/helm
    with_libraries job job/bin/bash job/usr/bin/{jq,helm}
    load_image "$(image_in helm-controller.yaml klipper-helm)" job --user 1000 --entrypoint entry --env HOME=/home/klipper-helm
}

serve_charts() {
    mkdir -p shop/templates repository
    echo '{apiVersion: v2, name: shop, version: 1.0.0}' >shop/Chart.yaml
    printf '%s\n' 'apiVersion: v1' 'kind: ConfigMap' 'metadata: {name: shop}' \
        'data: {currency: "{{ .Values.currency }}", version: "{{ .Chart.Version }}"}' >shop/templates/map.yaml
    for version in 1.0.0 1.1.0; do helm package shop --version $version --destination repository >/dev/null; done
    helm repo index repository

    local network=--net=/run/netns/kontiki-${FOLDER##*/}
    echo "{version: 0.1, http: {addr: '$registry'}, storage: {filesystem: {rootdirectory: '$FOLDER/registry'}}}" >registry.yaml
    nsenter "$network" "$published/docker-registry" serve registry.yaml >registry.log 2>&1 &
    nsenter "$network" busybox httpd -f -p $repository -h repository &

    eventually fetch -f "http://$registry/v2/"
    for chart in repository/*.tgz; do
        HOME=$FOLDER outside "$CACHE/clients/helm-4" push --plain-http "$chart" "oci://$registry/charts" >/dev/null 2>&1
    done
}

# write FILE: puts the input into the folder of manifests.
write() { cat >$manifests/.new && mv $manifests/.new "$manifests/$1"; }

# write_inline [CURRENCY]: a namespace, and with a currency a HelmChart that contains its chart. With `bootstrap`, its Job
# runs in the network of a server.
write_inline() {
    {
        printf 'apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n'
        [ $# = 0 ] || echo "---
            {apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: shop, namespace: kube-system}, spec: {bootstrap: true,
            targetNamespace: shop, chartContent: '$(base64 -w0 repository/shop-1.0.0.tgz)', valuesContent: 'currency: $1'}}"
    } | write chart.yaml
}

# write_examples VERSION: the HelmCharts of the examples, with the repositories of this script.
write_examples() {
    sed -e "s|https://charts.example.com|http://$repository|" -e "s|registry.example.com\(.*\)|$registry\1\n  plainHTTP: true|" \
        -e "s|version: 1.0.0|version: $1|" "$VALUES/helm-controller/charts.yaml" | write charts.yaml
}

# installed NAMESPACE: prints what the chart has rendered there.
installed() { kubectl get configmap shop -n "$1" -o 'jsonpath={.data.currency} {.data.version}'; }

cp -R "$VALUES/helm-controller" kustomization
cp "$published/deploy-cluster-scoped.yaml" kustomization/
kubectl kustomize kustomization >helm-controller.yaml
load_images
serve_charts
mkdir -p $manifests

step 'without the controller, the status says how to add it'
write_inline EUR
write_examples 1.0.0
shows '*HelmChart kube-system/catalog: the cluster has no such kind*deploy-cluster-scoped.yaml*' admin status

step 'the controller installs the charts, although their files precede that with the definitions'
write helm-controller.yaml <helm-controller.yaml
shows 'EUR 1.0.0' installed shop
shows 'USD 1.0.0' installed catalog
shows 'GBP 1.0.0' installed checkout
shows '*3 of 3 applied*' admin status
PATIENCE=0 shows '!(*HelmControllerMissing*)' admin status -o json

step 'a change of the values upgrades a release'
write_inline CHF
shows 'CHF 1.0.0' installed shop
shows '*superseded*deployed*' helm history shop -n shop

step 'after a crash, new versions are installed, and a chart that leaves its file is uninstalled'
crash server-0
write_examples 1.1.0
write_inline
shows 'USD 1.1.0' installed catalog
shows 'GBP 1.1.0' installed checkout
shows '*NotFound*' installed shop
shows 'catalog checkout' kubectl get helmcharts -A -o 'jsonpath={.items[*].metadata.name}'
# The server applies all files again when it starts. That must not cause a further upgrade.
shows '*name: catalog*revision: "2"*status: deployed*name: checkout*revision: "2"*status: deployed*' helm list -A -o yaml
for namespace in kube-system helm-controller; do PATIENCE=0 shows '0' restarts $namespace; done

step 'the status names the charts when the controller is gone'
rm $manifests/helm-controller.yaml
shows '*2 of 2 applied*' admin status
remove -n helm-controller deployment/helm-controller --cascade=foreground
shows '*kube-system/catalog, kube-system/checkout*deploy-cluster-scoped.yaml*' admin status
