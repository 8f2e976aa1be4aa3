# PostgreSQL on three hosts, with built-in volumes. If one host dies, the database keeps every acknowledged transaction.
# It needs CloudNativePG with the patch cloudnative-pg-operator.yaml. Applications connect to the Service db-rw, with the
# credentials in the Secret db-app.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata:
  name: db
spec:
  instances: 3
  affinity:
    # A built-in volume stays on the host of its first pod, so two instances that start on one host would remain there.
    podAntiAffinityType: required
  postgresql:
    synchronous:
      # A commit waits until a second host has it. Writes continue with two hosts, and stop with one.
      method: any
      number: 1
      # The operator promotes a replica only if it is certain to have all commits.
      failoverQuorum: true
    parameters:
      # The other instances keep their log for an instance on a dead host. Without a limit, it fills their volumes.
      max_slot_wal_keep_size: 2GB
  storage:
    size: 5Gi
