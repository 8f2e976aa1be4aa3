#!/bin/bash
# k3s's Helm controller is deployed from the folder of manifests, and its Jobs install, upgrade and uninstall a chart. The folder
# PROJECTS/helm-controller has the manifest deploy-cluster-scoped.yaml, the static program helm-controller, and the script `entry` of
# klipper-helm. The image of the Jobs gets helm, bash and jq from this machine, and has no plugins of helm.

published=$PROJECTS/helm-controller manifests=server-0/server/manifests
install -D -t helm-controller/bin "$published/helm-controller"
install -D -t klipper-helm/bin "$published/entry" /bin/busybox /bin/bash /usr/bin/jq
install "$CACHE/clients/helm-4" klipper-helm/bin/helm
for applet in base64 cat grep; do ln -s busybox klipper-helm/bin/$applet; done
{ ldd klipper-helm/bin/{bash,jq,helm} || true; } | grep -o '[[:space:]]/[^ ]*' | xargs -n 1 | sort -u | xargs cp -L --parents -t klipper-helm /etc/ld.so.cache
for image in helm-controller klipper-helm; do
    reference=$(grep -m 1 -o "[^ \"]*/$image:[^\"]*" "$published/deploy-cluster-scoped.yaml")
    python3 "$REPOSITORY/examples/images/mkimage.py" image.tar "$reference" $image --level 0 --user 1000 --entrypoint entry \
        --env HOME=/home/klipper-helm
    cluster image load image.tar
done

mkdir -p shop/templates $manifests
printf 'apiVersion: v2\nname: shop\nversion: 1.0.0\n' >shop/Chart.yaml
printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shop}\ndata: {currency: "{{ .Values.currency }}"}\n' >shop/templates/map.yaml
content=$(tar cz shop | base64 -w0)

# write_file [CURRENCY]: a namespace, and with a currency the HelmChart. The file precedes that with the definitions.
write_file() {
    printf 'apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n' >$manifests/.new
    [ $# = 0 ] || echo "---
        {apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: shop, namespace: kube-system},
        spec: {targetNamespace: shop, chartContent: '$content', valuesContent: 'currency: $1'}}" >>$manifests/.new
    mv $manifests/.new $manifests/chart.yaml
}
currency() { kubectl get configmap shop -n shop -o 'jsonpath={.data.currency}'; }

write_file EUR
cp "$published/deploy-cluster-scoped.yaml" $manifests
shows EUR currency
shows '*2 of 2 applied*' admin status
write_file CHF
shows CHF currency
shows '*superseded*deployed*' "$CACHE/clients/helm-4" history shop -n shop
write_file
shows '*NotFound*' currency
shows 'No resources found' kubectl get helmcharts -A
