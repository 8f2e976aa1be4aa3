# Values for `linkerd install` in linkerd.sh. The heartbeat would report to the internet.
disableHeartBeat: true

# An emulated machine needs longer than the defaults allow.
proxy:
  inboundConnectTimeout: 10s
  outboundConnectTimeout: 10s
  control: {streams: {initialTimeout: 30s}}
  startupProbe: {periodSeconds: 2, failureThreshold: 300}
  livenessProbe: {timeoutSeconds: 30}
  readinessProbe: {timeoutSeconds: 30}
destinationController: {livenessProbe: {timeoutSeconds: 30}, readinessProbe: {timeoutSeconds: 30}}
identity: {livenessProbe: {timeoutSeconds: 30}, readinessProbe: {timeoutSeconds: 30}}
policyController: {livenessProbe: {timeoutSeconds: 30}, readinessProbe: {timeoutSeconds: 30}}
proxyInjector: {livenessProbe: {timeoutSeconds: 30}, readinessProbe: {timeoutSeconds: 30}}
spValidator: {livenessProbe: {timeoutSeconds: 30}, readinessProbe: {timeoutSeconds: 30}}
