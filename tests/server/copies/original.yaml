# Each object acts on something outside its cluster. MOCK is the port of a server on the loopback address.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: robot}}
- apiVersion: v1
  kind: Secret
  type: kubernetes.io/service-account-token
  metadata: {name: robot, annotations: {kubernetes.io/service-account.name: robot}}
- {apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {password: rope}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: load-balancer, namespace: kube-system}, data: {addresses: 192.0.2.8/30}}
- {apiVersion: v1, kind: Node, metadata: {name: old}}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: bills}
  spec:
    schedule: 0 0 1 1 *
    suspend: false
    jobTemplate: {spec: {template: &once {spec: {restartPolicy: Never, containers: [{name: main, image: busybox}]}}}}
- {apiVersion: batch/v1, kind: Job, metadata: {name: migration}, spec: {template: *once}}
- {apiVersion: v1, kind: Pod, metadata: {name: task}, <<: *once}
- {apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {nodeName: old, containers: [{name: main, image: busybox}]}}
- apiVersion: v1
  kind: Pod
  metadata: {name: share}
  spec: {containers: [{name: main, image: busybox}], volumes: [{name: files, nfs: {server: 127.0.0.1, path: /}}]}
- {apiVersion: v1, kind: Pod, metadata: {name: speaker}, spec: {hostNetwork: true, containers: [{name: main, image: busybox}]}}
- {apiVersion: v1, kind: Service, metadata: {name: front}, spec: {type: LoadBalancer, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: second}, spec: {type: LoadBalancer, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: shell}, spec: {type: LoadBalancer, ports: [{port: 22}]}}
- {apiVersion: v1, kind: Endpoints, metadata: {name: db-config, annotations: {initialize: '7'}}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: kontiki-notes, namespace: kube-system}}
- {apiVersion: v1, kind: Secret, metadata: {name: kontiki-notes, namespace: kube-system}}
- {apiVersion: v1, kind: Service, metadata: {name: direct}, spec: {externalIPs: [192.0.2.20], ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: alias}, spec: {type: ExternalName, externalName: localhost}}
- {apiVersion: v1, kind: Service, metadata: {name: manual}, spec: {ports: [{port: 443}]}}
- {apiVersion: v1, kind: Service, metadata: {name: down}, spec: {selector: {app: down}, ports: [{port: 443}]}}
- {apiVersion: v1, kind: Service, metadata: {name: database}, spec: {ports: [{port: 5432}]}}
- {apiVersion: v1, kind: Endpoints, metadata: {name: database}, subsets: [{addresses: [{ip: 192.0.2.30}], ports: [{port: 5432}]}]}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: shop, annotations: {kontiki.local/acme: 'true'}}
  spec:
    tls: [{hosts: [shop.example], secretName: shop}]
    rules: [{host: shop.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: direct, port: {number: 80}}}}]}}]
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: cloud}, provisioner: disk.example.com, parameters: {type: ssd}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: disk}
  spec:
    storageClassName: cloud
    persistentVolumeReclaimPolicy: Delete
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Gi}
    csi: {driver: disk.example.com, volumeHandle: disk-1}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: folder}
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /srv/shop}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data}
  spec: {storageClassName: cloud, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: static}
  spec: {storageClassName: '', volumeName: folder, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: attached}
  spec: {attacher: disk.example.com, nodeName: old, source: {inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: disk.example.com, volumeHandle: disk-2}}}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: {name: checks}
  webhooks:
  - &hook
    name: url.example.com
    clientConfig: {url: 'https://127.0.0.1:MOCK/'}
    admissionReviewVersions: [v1]
    sideEffects: None
    objectSelector: {matchLabels: {checked: 'yes'}}
    rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]
  - {<<: *hook, name: manual.example.com, clientConfig: {service: {namespace: default, name: manual}}}
  # Its pods cannot run before the copy has created its credentials.
  - <<: *hook
    name: down.example.com
    clientConfig: {service: {namespace: default, name: down}}
    objectSelector: {}
    rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [secrets, configmaps]}]
    matchConditions: [{name: credentials, expression: "object.metadata.name in ['front-proxy-ca', 'kube-root-ca.crt']"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: {name: changes}
  webhooks:
  - {<<: *hook, name: alias.example.com, clientConfig: {service: {namespace: default, name: alias, port: MOCK}}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: Widget, plural: widgets}
    conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {url: 'https://127.0.0.1:MOCK/'}}}
    versions:
    - {name: v1, served: true, storage: true, schema: &any {openAPIV3Schema: {type: object}}}
    - {name: v1beta1, served: true, storage: false, schema: *any}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.remote.example.com}
  spec:
    group: remote.example.com
    version: v1
    groupPriorityMinimum: 100
    versionPriority: 100
    insecureSkipTLSVerify: true
    service: {namespace: default, name: alias, port: MOCK}
