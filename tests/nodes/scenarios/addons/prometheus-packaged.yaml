# Prometheus, Alertmanager and node-exporter without the operator, for prometheus.sh. The jobs and Services have the names that
# kube-prometheus-stack gives them. The script adds the ConfigMap `kontiki-alerts`.
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {nonResourceURLs: [/metrics], verbs: [get]}
- {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
- {apiGroups: [""], resources: [nodes, pods, services, endpoints], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: monitoring}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  alertmanager.yaml: |
    route: {receiver: silent}
    receivers: [{name: silent}]
  prometheus.yaml: |
    global: {scrape_interval: 15s, evaluation_interval: 15s}
    rule_files: [/settings/rules.yaml, /kontiki/kontiki-alerts.yaml]
    alerting: {alertmanagers: [{static_configs: [{targets: ["alertmanager-operated:9093"]}]}]}
    scrape_configs:
    - &server
      job_name: apiserver
      scheme: https
      tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
      authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      kubernetes_sd_configs: [{role: endpoints}]
      relabel_configs:
      - {source_labels: [__meta_kubernetes_namespace, __meta_kubernetes_service_name], regex: default;kubernetes, action: keep}
    - {<<: *server, job_name: kube-scheduler, params: {component: [kube-scheduler]}}
    - {<<: *server, job_name: kube-controller-manager, params: {component: [kube-controller-manager]}}
    - &node
      <<: *server
      job_name: kubelet
      kubernetes_sd_configs: [{role: node}]
      relabel_configs:
      - {target_label: job, replacement: kubelet}
      - {source_labels: [__metrics_path__], target_label: metrics_path}
    - {<<: *node, job_name: cadvisor, metrics_path: /metrics/cadvisor}
    - {<<: *node, job_name: probes, metrics_path: /metrics/probes}
    - job_name: node-exporter
      kubernetes_sd_configs: [{role: pod, selectors: [{role: pod, label: app=node-exporter}]}]
  # Rules for the faults that the script causes.
  rules.yaml: |
    groups:
    - name: faults
      rules:
      - {alert: Watchdog, expr: vector(1)}
      - {alert: KubePersistentVolumeFillingUp, expr: kubelet_volume_stats_available_bytes < 1000000}
      - {alert: KubeNodeEviction, expr: kubelet_evictions > 0}
      - {alert: KubeAggregatedAPIDown, expr: aggregator_unavailable_apiservice == 1}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: prometheus}
spec:
  selector: {matchLabels: {app: prometheus}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 500Mi}}}}
  template:
    metadata: {labels: {app: prometheus}}
    spec:
      serviceAccountName: prometheus
      securityContext: {runAsUser: 65534, fsGroup: 65534, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: settings, configMap: {name: settings}}, {name: kontiki, configMap: {name: kontiki-alerts}}]
      containers:
      - name: main
        image: quay.io/prometheus/prometheus:v2.53.3
        args: [--config.file=/settings/prometheus.yaml, --storage.tsdb.path=/data]
        readinessProbe: {httpGet: {path: /-/ready, port: 9090}}
        securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        volumeMounts:
        - {name: settings, mountPath: /settings}
        - {name: kontiki, mountPath: /kontiki}
        - {name: data, mountPath: /data}
---
apiVersion: v1
kind: Service
metadata: {name: prometheus-operated}
spec: {selector: {app: prometheus}, ports: [{port: 9090}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: alertmanager}
spec:
  selector: {matchLabels: {app: alertmanager}}
  template:
    metadata: {labels: {app: alertmanager}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsUser: 65534, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: settings, configMap: {name: settings}}, {name: data, emptyDir: {}}]
      containers:
      - name: main
        image: quay.io/prometheus/alertmanager:v0.28.1
        args: [--config.file=/settings/alertmanager.yaml, --storage.path=/data, --cluster.listen-address=]
        readinessProbe: {httpGet: {path: /-/ready, port: 9093}}
        securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: settings, mountPath: /settings}, {name: data, mountPath: /data}]
---
apiVersion: v1
kind: Service
metadata: {name: alertmanager-operated}
spec: {selector: {app: alertmanager}, ports: [{port: 9093}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node-exporter}
spec:
  selector: {matchLabels: {app: node-exporter}}
  template:
    metadata: {labels: {app: node-exporter}}
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      hostPID: true
      securityContext: {runAsUser: 65534}
      volumes: [{name: root, hostPath: {path: /}}]
      containers:
      - name: main
        image: quay.io/prometheus/node-exporter:v1.9.0
        args:
        - --path.rootfs=/host
        - --collector.filesystem.mount-points-exclude=^/(dev|proc|sys)|/(pods|volumes)/|/io\.containerd\.
        ports: [{containerPort: 9100}]
        securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: root, mountPath: /host, readOnly: true, mountPropagation: HostToContainer}]
