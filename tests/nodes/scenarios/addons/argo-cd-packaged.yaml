# A small installation of Argo CD for argo-cd.sh, which uses it if it has no published manifests. Argo CD requires these names of
# its Services and settings.
apiVersion: v1
kind: List
items:
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: applications.argoproj.io}
    spec:
      group: argoproj.io
      scope: Namespaced
      names: {kind: Application, plural: applications}
      versions: &versions
        - name: v1alpha1
          served: true
          storage: true
          schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: appprojects.argoproj.io}
    spec: {group: argoproj.io, scope: Namespaced, names: {kind: AppProject, plural: appprojects}, versions: *versions}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: applicationsets.argoproj.io}
    spec: {group: argoproj.io, scope: Namespaced, names: {kind: ApplicationSet, plural: applicationsets}, versions: *versions}

  - {apiVersion: v1, kind: ConfigMap, metadata: {name: argocd-cm, labels: &settings {app.kubernetes.io/part-of: argocd}}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: argocd-rbac-cm, labels: *settings}}
  - {apiVersion: v1, kind: Secret, metadata: {name: argocd-secret, labels: *settings}}

  # The controller caches every kind, and writes only those of the test's application.
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: argocd-application-controller}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: argocd-application-controller}
    rules:
      - {apiGroups: ['*'], resources: ['*'], verbs: [get, list, watch]}
      - apiGroups: ['']
        resources: [configmaps, secrets, serviceaccounts, services, events]
        verbs: &write [create, update, patch, delete]
      - {apiGroups: [apps], resources: [deployments, statefulsets], verbs: *write}
      - {apiGroups: [batch], resources: [jobs, cronjobs], verbs: *write}
      - {apiGroups: [networking.k8s.io], resources: [ingresses, networkpolicies], verbs: *write}
      - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: *write}
      - {apiGroups: [rbac.authorization.k8s.io], resources: [roles, rolebindings], verbs: *write}
      - {apiGroups: [argoproj.io], resources: [applications], verbs: [update, patch]}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRoleBinding
    metadata: {name: argocd-application-controller}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: argocd-application-controller}
    subjects: [{kind: ServiceAccount, name: argocd-application-controller, namespace: argocd}]

  # The server creates its keys and the default project, and asks the controller for a refresh.
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: argocd-server}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    metadata: {name: argocd-server}
    rules:
      - {apiGroups: [''], resources: [configmaps], verbs: [get, list, watch]}
      - {apiGroups: [''], resources: [secrets], verbs: [get, list, watch, create, update]}
      - {apiGroups: [argoproj.io], resources: [applications, applicationsets, appprojects], verbs: [get, list, watch]}
      - {apiGroups: [argoproj.io], resources: [appprojects], verbs: [create]}
      - {apiGroups: [argoproj.io], resources: [applications], verbs: [patch]}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: {name: argocd-server}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: argocd-server}
    subjects: [{kind: ServiceAccount, name: argocd-server}]

  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: argocd-application-controller}
    spec:
      selector: {matchLabels: {app: controller}}
      template:
        metadata: {labels: {app: controller}}
        spec:
          serviceAccountName: argocd-application-controller
          containers:
            - &container
              name: main
              image: example.com/argocd:1
              command: [argocd-application-controller]
              readinessProbe: {tcpSocket: {port: 8082}, periodSeconds: 2}
              volumeMounts: [{name: tmp, mountPath: /tmp}, {name: tmp, mountPath: /home/argocd}]
              securityContext:
                runAsUser: 999
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
          volumes: &volumes [{name: tmp, emptyDir: {}}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: argocd-server}
    spec:
      selector: {matchLabels: {app: server}}
      template:
        metadata: {labels: {app: server}}
        spec:
          serviceAccountName: argocd-server
          containers: [{<<: *container, command: [argocd-server], readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}}]
          volumes: *volumes
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: argocd-repo-server}
    spec:
      selector: {matchLabels: {app: repo-server}}
      template:
        metadata: {labels: {app: repo-server}}
        spec:
          automountServiceAccountToken: false
          containers:
            - {<<: *container, command: [argocd-repo-server], readinessProbe: {tcpSocket: {port: 8081}, periodSeconds: 2}}
          volumes: *volumes
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: argocd-redis}
    spec:
      selector: {matchLabels: {app: redis}}
      template:
        metadata: {labels: {app: redis}}
        spec:
          automountServiceAccountToken: false
          containers:
            - <<: *container
              image: example.com/redis:1
              command: [redis-server, --save, '', --protected-mode, 'no']
              readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 2}
          volumes: *volumes

  - apiVersion: v1
    kind: Service
    metadata: {name: argocd-server}
    spec: {selector: {app: server}, ports: [{name: https, port: 443, targetPort: 8080}]}
  - apiVersion: v1
    kind: Service
    metadata: {name: argocd-repo-server}
    spec: {selector: {app: repo-server}, ports: [{port: 8081}]}
  - {apiVersion: v1, kind: Service, metadata: {name: argocd-redis}, spec: {selector: {app: redis}, ports: [{port: 6379}]}}
