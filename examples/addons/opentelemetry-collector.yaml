# Values for the chart opentelemetry-collector. A collector on each node reads the logs of its pods, adds their labels, and
# receives traces on port 4318 of the host. Add the exporter for your backend under `config`.
mode: daemonset
image:
  repository: ghcr.io/open-telemetry/opentelemetry-collector-releases/opentelemetry-collector-k8s
presets:
  logsCollection: {enabled: true, storeCheckpoints: true}
  kubernetesAttributes: {enabled: true, extractAllPodLabels: true}
config:
  receivers:
    # The preset matches only the current file, so it can miss the last lines of a rotated one.
    file_log:
      include: [/var/log/pods/*/*/*.log*]
      exclude: [/var/log/pods/*/opentelemetry-collector/*]
  processors:
    # Otherwise the lines that a collector reads right after its start have no labels.
    k8s_attributes: {wait_for_metadata: true, wait_for_metadata_timeout: 2m}
