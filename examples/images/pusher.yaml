# The permissions for `kontiki image`. A RoleBinding grants them in one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: image-pusher
rules:
  - apiGroups: [kontiki.local]
    resources: [images]
    verbs: [create, list, delete]
