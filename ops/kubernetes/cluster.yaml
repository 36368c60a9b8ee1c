# A primary and a standby under CloudNativePG, with the default warehouse. docs/guides/install.md lists what to
# create first. Replace the extension's image. An existing cluster must keep the coldfront.warehouse that it has.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata:
  name: coldfront
spec:
  instances: 2
  imageCatalogRef:
    apiGroup: postgresql.cnpg.io
    kind: ClusterImageCatalog
    name: postgresql-minimal-bookworm
    major: 18
  bootstrap:
    initdb:
      database: app
      owner: app
      postInitApplicationSQL:
        - CREATE EXTENSION coldfront
  postgresql:
    extensions:
      - name: coldfront
        image:
          reference: registry.example.com/coldfront-extension:0.7.0
    shared_preload_libraries:
      - coldfront
    # Commits wait for the standby while it is healthy.
    synchronous:
      method: any
      number: 1
      dataDurability: preferred
    parameters:
      shared_buffers: 1GB
      # The operator's own exporter has port 9187.
      coldfront.engine_metrics_listen: 0.0.0.0:9190
      # The engine shares the pod's memory, processors and volume with PostgreSQL. It sizes itself by the memory limit,
      # but cannot see the request for processors.
      coldfront.engine_threads: "2"
      coldfront.engine_spill_limit_mb: "8192"
  resources:
    requests:
      cpu: "2"
      memory: 6Gi
    limits:
      memory: 6Gi
  # Each instance also keeps the cold rows on this volume, unless they are offloaded.
  storage:
    size: 50Gi
---
# The operator updates the extension when this version changes.
apiVersion: postgresql.cnpg.io/v1
kind: Database
metadata:
  name: coldfront-app
spec:
  cluster:
    name: coldfront
  name: app
  owner: app
  extensions:
    - name: coldfront
      version: 0.7.0
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: coldfront-engine
spec:
  selector:
    matchLabels:
      cnpg.io/cluster: coldfront
      cnpg.io/podRole: instance
  podMetricsEndpoints:
    # Prometheus discovers only declared ports, and a Cluster has no field to declare one. This selects the port of the
    # operator's exporter, and replaces it with the engine's.
    - port: metrics
      relabelings:
        - sourceLabels: [__address__]
          regex: '(.+):\d+'
          replacement: ${1}:9190
          targetLabel: __address__
        # The alerts expect this name.
        - replacement: coldfront
          targetLabel: job
