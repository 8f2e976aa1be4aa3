# A patch for the operator of CloudNativePG:
#   kubectl patch deployment cnpg-controller-manager -n cnpg-system --patch-file cloudnative-pg-operator.yaml
# Only the operator promotes a replica. If its only pod dies with the host of the primary, writes stop for five more minutes,
# until that pod is evicted. So a second pod waits on another host.
spec:
  replicas: 2
  template:
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: cloudnative-pg
