# docs/how-to/deploy-with-containers.md shows how to install this chart.

image:
  # The image that you built from deploy/Dockerfile.
  repository: accel-dask
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The Secret with the files that `accel-dask cluster init --shared` wrote. Default: the release name.
secretName: ""

# Settings that override the Secret's accel.toml in all pods, such as {gateway: {concurrency: 128}}.
# To enable the query log and the audit log, add {query_log: {log_dir: s3://bucket/log}}.
settings: {}

# The storage that all pods share: the shard store, extracted files and uploads. Set one of the two
# values. Without either, a shard that no worker has must be loaded from its source, and uploads and
# extracts are unavailable.
storage:
  # An object store URL, such as s3://bucket/accel. See serviceAccount and envFrom for credentials.
  url: ""
  # A PersistentVolumeClaim that user 10001 can write to, with the access mode ReadWriteMany.
  existingClaim: ""

# Additions to all pods, for example credentials of an object store or a volume with source files.
env: []
envFrom: []
volumes: []
volumeMounts: []

serviceAccount:
  # Annotations that give the pods a cloud identity, with which they can read an object store.
  annotations: {}

etcd:
  # The host:port addresses of an existing etcd cluster. If empty, each master runs one member.
  endpoints: []

master:
  # With embedded etcd members, this number cannot be changed after the installation.
  replicas: 3
  # The volume of each embedded etcd member.
  storage:
    size: 4Gi
    className: ""
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

worker:
  replicas: 2
  # Memory for shard files and executors. This is also the size of the memory-backed volume.
  memoryMiB: 4096
  # Memory for the worker's own processes and its loaders. A pod requests the sum of both values.
  overheadMiB: 3072
  # There is no CPU limit, because throttling delays the queries of all tenants.
  cpu: "2"
  # How long a terminating worker may take to move its replicas to other workers.
  shutdownSeconds: 120
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

gateway:
  replicas: 2
  postgres: true
  mysql: false
  # The HTTP API, the web console and MCP. List browser origins in settings.gateway.http_origins.
  http: true
  # How long a terminating gateway accepts connections, while Kubernetes removes it from the Service.
  shutdownDelaySeconds: 5
  service:
    type: ClusterIP
    annotations: {}
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

networkPolicy:
  enabled: true
  # Each list contains NetworkPolicy peers. The release's own pods are always allowed.
  # Peers that may send queries. Default: all pods in the release's namespace.
  clients:
    - podSelector: {}
  # Peers that may read metrics and status pages, and call the publish webhook.
  monitoring: []

# Requires the Prometheus operator. Add Prometheus' pods to networkPolicy.monitoring.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
