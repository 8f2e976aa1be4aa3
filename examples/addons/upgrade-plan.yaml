# Lets system-upgrade-controller upgrade all hosts. Set the version and the image; see docs/operate/upgrade.md.
apiVersion: upgrade.cattle.io/v1
kind: Plan
metadata:
  name: kontiki
  namespace: system-upgrade
spec:
  version: 0.6.0
  upgrade:
    image: ghcr.io/OWNER/kontiki-upgrade
  # The Jobs of all nodes start at once, and then take turns: the servers first, and one host at a time.
  concurrency: 5000
  jobActiveDeadlineSecs: 0
  nodeSelector:
    matchExpressions:
      - {key: kubernetes.io/hostname, operator: Exists}
  tolerations:
    - operator: Exists
  serviceAccountName: kontiki-upgrade
---
# Each node gets a token of this account, so it may only read.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kontiki-upgrade
  namespace: system-upgrade
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kontiki-upgrade
rules:
  - {apiGroups: [upgrade.cattle.io], resources: [plans], verbs: [get]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
  - {nonResourceURLs: [/kontiki/v1/members, /kontiki/v1/feature-level], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kontiki-upgrade
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kontiki-upgrade}
subjects:
  - {kind: ServiceAccount, name: kontiki-upgrade, namespace: system-upgrade}
