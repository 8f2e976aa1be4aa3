# Values of the chart kube-prometheus-stack for Kontiki. docs/operate/monitoring.md explains them.

# These parts have no pods, or do not exist.
kubeEtcd: {enabled: false}
kubeProxy: {enabled: false}
coreDns: {enabled: false}

# The rules and dashboards of these two stay. Their metrics come from the port of the API.
kubeControllerManager:
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeScheduler:
  service: {enabled: false}
  serviceMonitor: {enabled: false}

# Otherwise, each built-in volume and /dev/shm of each pod would be reported as a file system of the node that cannot be read.
prometheus-node-exporter:
  extraArgs:
  - --collector.filesystem.mount-points-exclude=^/(dev|proc|sys|var/lib/(kubelet|kontiki/volumes)/.+|.+/io\.containerd\..+)($|/)

prometheus:
  additionalServiceMonitors:
  - name: kontiki-control-plane
    namespaceSelector: {matchNames: [default]}
    selector:
      matchLabels: {component: apiserver, provider: kubernetes}
    endpoints:
    - &page
      port: https
      scheme: https
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
      params: {component: [kube-scheduler]}
      relabelings: [{action: replace, sourceLabels: [__param_component], targetLabel: job}]
    - <<: *page
      params: {component: [kube-controller-manager]}
