# Further values for the collector of telemetry.sh. It writes to a file on its host, and has no receivers for other protocols.
config:
  exporters:
    file: {path: /var/lib/otelcol/exported.json, append: true}
  receivers: {jaeger: null, prometheus: null, zipkin: null}
  service:
    pipelines:
      logs: {exporters: [file]}
      metrics: null
      traces: {receivers: [otlp], exporters: [file]}
# An emulated machine needs longer than the chart allows.
startupProbe: {httpGet: {port: 13133, path: /}, periodSeconds: 5, failureThreshold: 60}
livenessProbe: {timeoutSeconds: 10}
