# Knative Serving behind the Gateways of Kontiki. Install the CRDs of the Gateway API, serving-crds.yaml, serving-core.yaml and
# net-gateway-api.yaml first. Replace example.com, and point the names below it to the addresses of the Gateway `external`.
#   kubectl apply --server-side -f knative.yaml
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: external, namespace: knative-serving}
spec:
  gatewayClassName: kontiki
  listeners:
    - {name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: local, namespace: knative-serving}
spec:
  gatewayClassName: kontiki
  # Without this address, clients outside the cluster could reach the private Services by their names.
  addresses: [{type: kontiki.local/ClusterIP}]
  listeners:
    - {name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: config-gateway, namespace: knative-serving}
data:
  # The proxy has no pods, so the entries name no `service`. Knative then probes the address of the Gateway.
  # With HTTPRouteRequestTimeout, the timeout of a revision applies instead of that of the proxy.
  external-gateways: |
    - {class: kontiki, gateway: knative-serving/external, supported-features: [HTTPRouteRequestTimeout]}
  local-gateways: |
    - {class: kontiki, gateway: knative-serving/local, supported-features: [HTTPRouteRequestTimeout]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: config-network, namespace: knative-serving}
data:
  ingress-class: gateway-api.ingress.networking.knative.dev
---
apiVersion: v1
kind: ConfigMap
metadata: {name: config-domain, namespace: knative-serving}
data:
  example.com: ""
