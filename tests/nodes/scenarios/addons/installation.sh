#!/bin/bash
# The images and installations that the scripts of this folder share with benches/machine/add-ons.sh.

load_prometheus_images() {
    local part templates=usr/share/prometheus/alertmanager
    for part in prometheus{,-alertmanager,-node-exporter}; do
        install -D "$CACHE/prometheus/usr/bin/$part" "$part/bin/main"
        with_libraries "$part" "$part/bin/main"
    done
    # Debian's builds read their templates and text files from the disk, and ask systemd unless they are told not to.
    install -D -m 644 -t prometheus-alertmanager/$templates "$CACHE/prometheus/$templates"/*.tmpl
    mkdir -p prometheus-node-exporter/var/lib/prometheus/node-exporter
    load_image quay.io/prometheus/prometheus:v2.53.3 prometheus --entrypoint /bin/main
    load_image quay.io/prometheus/alertmanager:v0.28.1 prometheus-alertmanager --entrypoint /bin/main
    load_image quay.io/prometheus/node-exporter:v1.9.0 prometheus-node-exporter --entrypoint /bin/main,--no-collector.systemd
}

# load_argo_cd_images MANIFESTS: also those of Redis and of a Git server.
load_argo_cd_images() {
    for image in argocd git; do
        with_shell $image
        install -D -t $image/usr/bin /usr/bin/git
        with_libraries $image /usr/bin/git
    done
    install -D -t git/usr/lib/git-core /usr/lib/git-core/git-daemon
    load_image example.com/git:1 git
    install -D -t argocd/usr/local/bin "$CACHE/argocd-cli/bin/argocd"
    for name in server repo-server application-controller applicationset-controller notifications; do
        ln -s argocd argocd/usr/local/bin/argocd-$name
    done
    echo 'argocd:x:999:999::/home/argocd:/bin/sh' >>argocd/etc/passwd
    mkdir -p argocd/home/argocd argocd/app/config/{ssh,tls}
    # The image has no GnuPG. By default, the controller lists everything again every ten minutes, which would hide a broken watch,
    # and triples its delay after each healing.
    load_image "$(image_in "$1" argocd)" argocd --user 999 --workdir /home/argocd --env ARGOCD_GPG_ENABLED=false \
        --env GRPC_ENABLE_TXT_SERVICE_CONFIG=false --env ARGOCD_CLUSTER_CACHE_WATCH_RESYNC_DURATION=0s \
        --env ARGOCD_APPLICATION_CONTROLLER_SELF_HEAL_BACKOFF_FACTOR=1
    install -D /usr/bin/redis-check-rdb redis/bin/redis-server
    with_libraries redis /usr/bin/redis-check-rdb
    load_image "$(image_in "$1" redis)" redis --entrypoint redis-server
}

install_traefik() {
    install -D "$CACHE/traefik/bin/traefik" traefik/traefik
    # The program needs the loader, but ldd does not list it for a program without libraries.
    with_libraries traefik /bin/true
    kubectl create namespace traefik >/dev/null
    if [ -n "${PROJECTS:-}" ]; then
        local chart=(traefik "$PROJECTS/charts/traefik" -n traefik --set global.checkNewVersion=false)
        helm template "${chart[@]}" >traefik.yaml
        load_image "$(image_in traefik.yaml traefik)" traefik --entrypoint /traefik
        helm install "${chart[@]}" >/dev/null
        return
    fi
    load_image traefik:packaged traefik --entrypoint /traefik
    local kind plural
    for kind in IngressRoute{,TCP,UDP} Middleware{,TCP} ServersTransport{,TCP} TLSOption TLSStore TraefikService; do
        plural=${kind,,}s
        apply apiextensions.k8s.io/v1 CustomResourceDefinition "$plural.traefik.io" "spec: {group: traefik.io,
            names: {kind: $kind, plural: $plural}, scope: Namespaced, versions: [{name: v1alpha1, served: true, storage: true,
            schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}"
    done
    kubectl apply -n traefik -f "$HERE/addons/traefik-packaged.yaml" >/dev/null
}

# install_metallb POOL
install_metallb() {
    local part chart=(metallb "$PROJECTS/charts/metallb" -n metallb-system --set frrk8s.enabled=false)
    helm template "${chart[@]}" >metallb.yaml
    for part in controller speaker; do
        install -D "$PROJECTS/bin/metallb-$part" "$part/$part"
        load_image "$(image_in metallb.yaml $part)" $part --entrypoint /$part
    done
    helm install "${chart[@]}" --create-namespace --wait --timeout "${PATIENCE}s" >/dev/null
    eventually apply metallb.io/v1beta1 IPAddressPool 'main, namespace: metallb-system' "spec: {addresses: [$1]}"
    apply metallb.io/v1beta1 L2Advertisement 'main, namespace: metallb-system' 'spec: {}'
}
