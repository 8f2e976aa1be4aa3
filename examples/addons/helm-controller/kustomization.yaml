# The Helm controller of k3s. Put deploy-cluster-scoped.yaml of its release 0.17.13 beside this file, and run:
#   kubectl kustomize . | sudo tee /var/lib/kontiki/server/manifests/helm-controller.yaml >/dev/null
# The published manifest runs Helm from an image with the tag `latest`, with full control of the cluster. This names a version.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - deploy-cluster-scoped.yaml
patches:
  - patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: helm-controller, namespace: helm-controller}
      spec:
        template:
          spec:
            containers:
              - name: helm-controller
                env:
                  - name: DEFAULT_JOB_IMAGE
                    value: ghcr.io/k3s-io/klipper-helm:v0.14.3-build20261222
