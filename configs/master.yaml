# A master's settings. Every key is optional; the values here are the defaults. To change one, remove the `#` before it, and
# before `tuning:` if it stands below that; or write a line of your own.

# Directory of the master's log. It must exist, and only one process may use it.
#data: /var/lib/cairn/master

# Refuse a blank directory; false makes a new cluster in it. Set it to true once the cluster is there: a disk that is not
# mounted after a reboot then stops the start, instead of leaving another cluster in its mount point.
#require_formatted: false

# Several masters: all of them, the same list as in the settings of chunkservers and clients, such as ["m1.example:7400",
# "m2.example:7400", "m3.example:7400"], and where the others reach this one ("": the address of `listen`). If another one is named, a blank
# or damaged directory is filled by the others, and never taken for a new cluster: the first master makes one when it is started once
# with --new-cluster. `join: true` does the same without naming anybody.
#masters: []
#advertise: ""
#join: false

# Where gRPC is served, and where /health and /metrics are ("" serves them nowhere). Port 0 takes a free port.
#listen: 127.0.0.1:7400
#http_listen: 127.0.0.1:7401

# A closed cluster serves its members alone, and may listen on any address. `cairn-master secure` comes first: see docs/security.md.
# Its chunks travel encrypted; `plain` is for a network that nobody else listens to.
#closed: false
#data_plane: tls

# An open cluster has to be allowed here to listen on other than loopback addresses: whoever reaches the port may read and change
# everything.
#insecure_any_interface: false

# Log lines on standard error: text or json; the filter is in the syntax of Rust's `tracing`.
#log_format: text
#log_filter: info

# Threads for disk operations.
#disk_threads: 2

# The machine's own settings. Times in ms, s, m, h or d, without a unit in milliseconds; sizes in MiB, GiB, MB, …,
# without a unit in bytes.
#tuning:
# Chunkservers send heartbeats this often, and count as dead when silent for so long.
#  heartbeat_ms: 3s
#  dead_after_ms: 15s
# Chunkservers scan their disks and report this often.
#  block_report_ms: 30s
# How long a chunkserver may go on committing writes after it sent a heartbeat.
#  lease_ms: 10s
# Settling a chunk's length waits this long for replicas beyond the needed ones, and gives up after the timeout.
#  seal_grace_ms: 500ms
#  seal_timeout_ms: 10s
# An upload whose client is silent for so long is given up.
#  upload_expiry_ms: 1h
# How long deleted files can be restored.
#  undelete_ms: 1d
# Give up the oldest of the trash when writes would otherwise be refused for lack of space.
#  trash_yields: yes
# After that, give up the oldest snapshots that were made by themselves (`cairn snapshot keep`).
#  snapshots_yield: yes
# After a start nothing is repaired or collected for so long, while reports come in.
#  startup_grace_ms: 20s
# How long a chunk may miss a replica of a server that is not yet dead before repair begins.
#  repair_delay_ms: 5s
# Copies under way at once, in all and for one server; a silent copy is given up after the timeout.
#  repair_streams: 16
#  repair_streams_per_server: 4
#  repair_timeout_ms: 2m
# Data moves by itself from full disks to emptier ones, and to those that its class wants: so many bytes a second are read or written for
# that by each chunkserver (0: none moves).
#  background_bytes_per_second: 64MiB
# Chunks of the class `cold` are coded at this age, unless `--cold-after` says another; shorter ones keep their replicas.
#  cold_after_ms: 1d
#  cold_least_bytes: 1MiB
# A deleted chunk stays for so long, for the others of its group, unless a third of these is deleted or space is needed.
#  cold_dead_ms: 7d
# A group that survives two more losses waits so long for a chunkserver that is away.
#  cold_repair_delay_ms: 15m
# A segment of the log is closed beyond this size.
#  log_segment_bytes: 64MiB
# After so many bytes of the log all metadata is written to a checkpoint, and the log before it removed (0: never).
#  checkpoint_bytes: 64MiB
# Of so many clients the last answers are remembered: a request that comes again gets its first answer.
#  remembered_clients: 4096
# In a cluster with members: how long a key signs the tokens that open chunks. Each is good for one to two times as long.
#  token_key_ms: 1d
# Defaults of new files: replicas (N), replicas needed to acknowledge (W; 0 is the majority), chunk size.
#  replication: 3
#  quorum: 0
#  chunk_bytes: 64MiB
# A volume with less free space gets no new chunks.
#  min_free_bytes: 256MiB
# Entries or chunks looked at in one step of background work.
#  step_budget: 1000
# After --accept-backup on one of several masters, replicas of older chunks are not deleted for this long, because the other masters may
# still be running and need them. Set it to 0 to free the space once they are known to be lost.
#  accept_backup_hold_ms: 7d
