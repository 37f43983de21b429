# See docs/kubernetes.md.

image:
  # Build the image yourself, and name your own registry here.
  repository: doldam
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# Use TLS and access keys. Without them, every pod that reaches the cluster can read and delete every file.
# It cannot be changed after the installation.
secure: true
# On a secured cluster, encrypt new data volumes. Once it is on, it must stay on. See docs/encryption.md.
encryption: true
# Allow several namenodes, and several datanodes, on one machine. Use it only for trials.
singleNode: false
# Set it if Argo CD deploys the chart, or to read the output of `helm template`. Never apply that output with kubectl.
argocd: false
# Part of the namenodes' addresses. It cannot be changed after the installation.
clusterDomain: cluster.local
# `text` or `json`.
logFormat: text
# Added to all server pods. A change replaces them one at a time.
podAnnotations: {}
priorityClassName: ""
# Set these to null if the platform assigns them.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

namenodes:
  # 3 or 5. It cannot be reduced.
  replicas: 3
  # Every volume's size can grow later, if its storage class allows expansion. The class cannot be changed.
  storage:
    size: 20Gi
    # Empty selects the default storage class.
    className: ""
  # The leader writes metadata backups to its own second claim. `enabled` cannot be changed later.
  backups:
    enabled: true
    size: 50Gi
    className: ""
    interval: 1h
    keep: 48
  # The section [namenode] of docs/reference/configuration.md, except addresses and directories.
  settings:
    # Longer than the replacement of a pod, which then causes no re-replication.
    dead_after: 2m
    # A datanode with over 20 GiB gets longer, up to this time, so that its machine can reboot. 0s turns that off.
    reboot_wait: 10m
  # The pause between two replacements, in which DNS caches drop the pod's old address.
  minReadySeconds: 30
  # 512 MiB for metadata, 352 MiB for HTTP transfers and 128 MiB during a backup, plus a margin.
  # Raise the limit with `cache_bytes` and `overlay_bytes`.
  # If starved members keep changing leaders, raise the CPU request or set `stall_allowance`.
  resources:
    requests: { cpu: 200m, memory: 512Mi }
    limits: { memory: 1536Mi }
  # The Service for the web UI, the file API and WebHDFS. List external host names in the setting `http_names`.
  service:
    type: ClusterIP
    annotations: {}
  # A Secret of the type kubernetes.io/tls that replaces the built-in HTTPS certificate.
  httpsSecret: ""
  # A Secret whose key `keytab` has the principals of all namenodes. See docs/kerberos.md.
  keytabSecret: ""
  nodeSelector: {}
  tolerations: []

datanodes:
  # One StatefulSet for each rack. A machine must belong to only one rack. For example:
  #   default: { replicas: 0 }
  #   a: { replicas: 2, nodeSelector: { topology.kubernetes.io/zone: a } }
  #   b: { replicas: 2, nodeSelector: { topology.kubernetes.io/zone: b } }
  # A rack can also have its own `disks` and `storage`.
  racks:
    default:
      replicas: 3
  # The number of claims of each datanode. It cannot be changed for an existing rack.
  disks: 1
  storage:
    size: 100Gi
    className: ""
  # The section [datanode].
  settings: {}
  # The pause between two replacements. Open files need 30 seconds.
  minReadySeconds: 30
  # 260 MiB for transfers, plus 100 bytes for each replica. The page cache uses the rest.
  resources:
    requests: { cpu: 50m, memory: 260Mi }
    limits: { memory: 1Gi }
  tolerations: []

s3:
  replicas: 2
  # The section [s3].
  settings: {}
  # 480 MiB, plus small buffers for each transfer.
  resources:
    requests: { cpu: 50m, memory: 480Mi }
    limits: { memory: 1Gi }
  # List external host names in the setting `http_names`.
  service:
    type: ClusterIP
    annotations: {}
  httpsSecret: ""
  nodeSelector: {}
  tolerations: []

hooks:
  # Decommission surplus datanodes before an upgrade, and forget them afterwards. That needs a leader, so turn it off
  # for an upgrade that repairs an unavailable cluster. Scaling down is then refused.
  decommission: true
  # A hook continues after Helm's own --timeout, up to this limit.
  timeoutSeconds: 86400
  # Also used for `helm test` and for the container that publishes the Secrets.
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 256Mi }

# These need the Prometheus Operator. The alerts expect only one Doldam cluster in each Prometheus.
monitoring:
  serviceMonitor: false
  prometheusRule: false
  # The labels by which Prometheus selects both.
  labels: {}
