# The node group of cluster-autoscaler.sh. The samples of the chart have the addresses and pod ranges of another cluster.
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: Node
    metadata:
      name: template
      annotations: {cluster-autoscaler.kwok.nodegroup/max-count: "3"}
      labels: {kwok-nodegroup: workers, kubernetes.io/os: linux}
    status:
      capacity: {cpu: "2", memory: 4Gi, pods: "110"}
      allocatable: {cpu: "2", memory: 4Gi, pods: "110"}
