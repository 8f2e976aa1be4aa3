# Two releases for the directory of manifests. Replace the repositories, the charts and the values with yours.
# A change upgrades a release, and removing a HelmChart from this file uninstalls it.

# From a repository with an index.yaml.
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata:
  name: catalog
  namespace: kube-system
spec:
  repo: https://charts.example.com
  chart: shop
  version: 1.0.0
  targetNamespace: catalog
  createNamespace: true
  valuesContent: |
    currency: USD
---
# From an OCI registry. `dockerRegistrySecret` names a Secret with credentials, and `repoCA` takes the certificate of a private CA.
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata:
  name: checkout
  namespace: kube-system
spec:
  chart: oci://registry.example.com/charts/shop
  version: 1.0.0
  targetNamespace: checkout
  createNamespace: true
  valuesContent: |
    currency: GBP
