# Configuration of cairn-master. Every key is optional and is shown here with its default value.
# To change a setting, uncomment it (and `tuning:`, if it belongs to that section) or add a line of your own.
# Durations take ms, s, m, h or d and default to milliseconds. Sizes take MiB, GiB, MB and so on, and default to bytes.

# Directory for the operation log and checkpoints. It must exist, and only one process may use it.
#data: /var/lib/cairn/master

# Refuse to start on an empty directory. Enable this once the cluster exists: otherwise, if the disk is not mounted
# after a reboot, the master creates a new cluster in the empty mount point.
#require_formatted: false

# File with the key that encrypts a new data directory with fscrypt: the output of `openssl rand -hex 64`. See docs/guides/encryption.md.
# Further lines can hold older keys, which only unlock.
#encryption_key_file: ""

# A program, and its arguments, that prints the key instead, such as [sh, -c, "clevis decrypt < /etc/cairn/key.jwe"].
#encryption_key_command: []

# Declares that the disks are encrypted with AES-256 in a way that cannot be detected, as on cloud disks or ZFS.
#encryption_declared: false

# Addresses of all masters, for high availability, such as ["m1.example:7400", "m2.example:7400", "m3.example:7400"].
# Use the same list for chunkservers and clients. If the list names another master, this master fills an empty or damaged
# directory from its peers instead of creating a cluster. To create the cluster, start the first master once with `--new-cluster`.
#masters: []

# Address at which other machines reach this master. Empty means the address that `listen` is bound to.
#advertise: ""

# Never create a cluster in an empty directory, and wait for the other masters to fill it. Implied if `masters` names another master.
#join: false

# Address of the gRPC service for clients, chunkservers and other masters. Port 0 selects a free port.
#listen: 127.0.0.1:7400

# Address of the status page, /health, /live, /ready and /metrics. Empty disables them.
#http_listen: 127.0.0.1:7401

# Require mutual TLS from every peer (a secure cluster). Run `cairn-master secure` first; see docs/guides/security.md.
# A secure master may listen on any address.
#secure: false

# Another name for `secure`, and the only one that earlier releases accept. If both are set, they must agree.
#closed: false

# How chunk data travels in a secure cluster: `tls`, or `plain` (unencrypted) for a trusted network.
#data_plane: tls

# Refuse masters and chunkservers whose directories are not encrypted at rest. Needs `secure`, and the same value on all masters.
#require_encryption: false

# Allow ports without authentication on addresses other than loopback: `http_listen`, and `listen` of an insecure cluster.
# Any client that can reach the gRPC port of an insecure cluster has full access to all files.
#insecure_any_interface: false

# Allow `http_listen`, and no other port, on addresses other than loopback. That port has no authentication and changes nothing.
#http_any_interface: false

# Format of the log on standard error: `text` or `json`.
#log_format: text

# Log filter, in the syntax of Rust's `tracing` crate.
#log_filter: info

# Number of threads for disk I/O.
#disk_threads: 2

# Timeouts, limits and defaults for new files.
#tuning:
# Heartbeats are sent at this interval, but at least once a second, so that a chunkserver notices a failed leader. Several timeouts are multiples of it.
#  heartbeat_ms: 3s
# A chunkserver counts as dead after this time without a heartbeat. Must be longer than `heartbeat_ms`.
#  dead_after_ms: 15s
# Interval at which a chunkserver checks its files and the leader compares its list of replicas.
#  block_report_ms: 30s
# Time for which a chunkserver may commit writes after sending a heartbeat. From twice `heartbeat_ms` to twice `dead_after_ms`.
#  lease_ms: 10s
# When sealing a chunk, the longest wait for further replicas once the required ones have responded.
#  seal_grace_ms: 500ms
# A seal fails if too few replicas respond within this time.
#  seal_timeout_ms: 10s
# The master aborts an upload whose client has been silent for this long. Keep it well above the clients' `keep_upload_ms`.
#  upload_expiry_ms: 1h
# Retention time of deleted and replaced files in the trash.
#  undelete_ms: 1d
# Purge the oldest trash entries early if writes would otherwise fail for lack of space.
#  trash_yields: yes
# If that is not enough, also delete the oldest scheduled snapshots (`cairn snapshot keep`) and the history of standbys.
#  snapshots_yield: yes
# After a start, the time to wait for block reports before any repair or garbage collection. Repair waits longer while reports are still arriving.
#  startup_grace_ms: 20s
# Delay before repairing a chunk that lacks a replica on a chunkserver that does not count as dead yet.
#  repair_delay_ms: 5s
# Maximum number of concurrent repair copies in the cluster. With 0, it grows with the cluster: a quarter of `repair_streams_per_server` for each chunkserver, and at least 16.
#  repair_streams: 0
# Maximum number of concurrent repair copies to or from one chunkserver.
#  repair_streams_per_server: 4
# The master abandons a repair copy after this time without a response.
#  repair_timeout_ms: 2m
# Bandwidth limit per chunkserver for rebalancing, storage class changes and erasure coding. 0 stops this work.
#  background_bytes_per_second: 64MiB
# Age at which chunks of the class `cold` are erasure-coded, unless the class sets `--cold-after`.
#  cold_after_ms: 1d
# Chunks smaller than this stay replicated and are never erasure-coded.
#  cold_least_bytes: 1MiB
# Longest time for which a stripe retains a deleted chunk. The stripe is rewritten sooner if a third of it is deleted or space is low.
#  cold_dead_ms: 7d
# Time for which a stripe that can still lose two more shards waits for an absent chunkserver before it is repaired.
#  cold_repair_delay_ms: 15m
# Size at which the master starts a new segment of the operation log.
#  log_segment_bytes: 64MiB
# Amount of log after which the master writes a checkpoint and removes older log segments. 0 disables checkpoints.
#  checkpoint_bytes: 64MiB
# Number of clients whose recent responses the master retains, so that a retried request takes effect only once.
#  remembered_clients: 4096
# Rotation interval of the keys that sign chunk access tokens in a secure cluster. A token is valid for one to two intervals.
#  token_key_ms: 1d
# Default number of replicas of a new file (N), from 1 to 8.
#  replication: 3
# Default number of replicas that must store a write before it is acknowledged (W). 0 means a majority of N.
#  quorum: 0
# Default chunk size of a new file: a multiple of 4 KiB, up to 1 GiB.
#  chunk_bytes: 64MiB
# A volume with less free space than this receives no new chunks, except from compaction.
#  min_free_bytes: 256MiB
# Number of directory entries or chunks that the master examines in one step of background work.
#  step_budget: 1000
# After --accept-backup on one of several masters, replicas of older chunks are not deleted for this long, because the other masters may
# still be running and need them. Set it to 0 to free the space once they are known to be lost.
#  accept_backup_hold_ms: 7d
# Dead and retained bytes may exceed the live data by this much for each writing client, before replication.
#  garbage_allowance_bytes: 512MiB
# The master reports its disk as hung when an operation has taken this long.
#  disk_timeout_ms: 20s
