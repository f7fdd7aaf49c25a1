# See docs/guides/kubernetes.md. Unknown keys and invalid values are rejected.

image:
  # Required: where you pushed the image built from packaging/Containerfile, without the tag.
  repository: ""
  # Empty means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

cluster:
  # With false, no masters or chunkservers are installed, and `external` names an existing cluster.
  enabled: true
  # Never schedule two masters, or two chunkservers, on one node. Turn this off only for trials.
  onePodPerNode: true
  # Serve on the nodes' addresses, for clients outside Kubernetes that can resolve the pods' names.
  hostNetwork: false
  # How chunk data travels: tls, or plain for a trusted network.
  dataPlane: tls
  # Encryption at rest. See docs/guides/encryption.md.
  encryption:
    # A Secret whose key `key` holds the output of `openssl rand -hex 64`. It encrypts new disks, which need ext4 with the feature `encrypt`.
    keySecret: ""
    # The disks' storage class encrypts with AES-256.
    declared: false
    # Refuse masters and chunkservers with plain disks.
    required: false
  # The DNS domain of the Kubernetes cluster.
  domain: cluster.local
  # The label of a node that names its rack, such as topology.kubernetes.io/zone. Replicas go to different racks.
  # Empty means that each node is a rack.
  rackLabel: ""

# The family of the pods' first address: IPv4 or IPv6.
ipFamily: IPv4

# true, false, or auto: on if the cluster has OpenShift's security API. OpenShift then chooses the pods' user and group.
openShift: auto

# Overrides keys of the securityContext of all unprivileged pods, such as runAsUser, runAsGroup and fsGroup.
podSecurityContext: {}

external:
  # The masters of an existing cluster, as host:port.
  masters: []
  # A Secret whose key `identity` holds an identity file of root. Leave it empty only for an insecure cluster.
  identitySecret: ""

# master, chunkserver, setup, gateway, csi.controller and csi.node all accept these keys:
# resources, nodeSelector, affinity, topologySpreadConstraints, tolerations, priorityClassName and podAnnotations.
# By default, masters, chunkservers and gateways are spread over zones where possible.

master:
  # 1, 3, 5 or 7. Before you lower it, run `cairn admin masters remove`.
  replicas: 3
  persistence:
    size: 10Gi
    # Empty means the default class.
    storageClass: ""
  # The `tuning` section of docs/reference/configuration.md.
  tuning:
    # Long enough for a pod to restart, so that its chunks are not copied meanwhile.
    dead_after_ms: 2m
    repair_delay_ms: 2m
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  # Preemption and node-pressure eviction ignore disruption budgets.
  priorityClassName: system-cluster-critical

chunkserver:
  # Before you lower it, run `cairn drain`.
  replicas: 3
  persistence:
    size: 100Gi
    storageClass: ""
  tuning: {}
  resources:
    requests: { cpu: 100m, memory: 512Mi }
  priorityClassName: system-cluster-critical

setup:
  resources:
    requests: { cpu: 10m, memory: 32Mi }

csi:
  enabled: true
  # Must differ between releases in one Kubernetes cluster.
  driverName: csi.cairn
  # The directory of the Cairn cluster that holds the volumes.
  root: /volumes
  kubeletDir: /var/lib/kubelet
  controller:
    resources:
      requests: { cpu: 10m, memory: 64Mi }
  node:
    # With OnDelete, a plugin is replaced only when you delete its pod.
    updateStrategy: RollingUpdate
    # All mounts of a node share the plugin's memory limit.
    resources:
      requests: { cpu: 50m, memory: 128Mi }
    tolerations:
      - operator: Exists
    priorityClassName: system-node-critical
  sidecars:
    # Required with the driver: the registry of the Kubernetes project, or your mirror of it.
    registry: ""
    provisioner: sig-storage/csi-provisioner:v5.3.0
    resizer: sig-storage/csi-resizer:v1.14.0
    snapshotter: sig-storage/csi-snapshotter:v8.3.0
    resources:
      requests: { cpu: 10m, memory: 32Mi }

storageClass:
  create: true
  name: cairn
  # Making it the default requires explicit classes for the disks of masters and chunkservers.
  default: false
  reclaimPolicy: Delete
  # storageClass, replicas, inodes, mode and delegations.
  parameters: {}
  mountOptions: []

snapshots:
  # true, false, or auto: on if the VolumeSnapshot resources are installed.
  enabled: auto
  className: cairn
  deletionPolicy: Delete

gateway:
  enabled: false
  replicas: 2
  # The directory whose subdirectories are the buckets.
  root: /
  # More options of cairn-gateway, such as --no-public.
  extraArgs: []
  # A Secret of type kubernetes.io/tls, with which the gateway serves HTTPS. A renewal needs no restart.
  tlsSecret: ""
  service:
    type: ClusterIP
    port: 9000
    annotations: {}
    # Local keeps clients' addresses, which aws:SourceIp needs. Empty means Local for a LoadBalancer, and Cluster for a NodePort.
    externalTrafficPolicy: ""
    loadBalancerSourceRanges: []
  resources:
    requests: { cpu: 100m, memory: 256Mi }
