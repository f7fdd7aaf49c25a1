# Configuration of cairn-chunkserver. Every key is optional and is shown here with its default value.
# To change a setting, uncomment it (and `tuning:`, if it belongs to that section) or add a line of your own.
# Durations take ms, s, m, h or d and default to milliseconds. Sizes take MiB, GiB, MB and so on, and default to bytes.

# Data directories (volumes), one per disk. They must exist, and only one process may use them.
#data:
#  - /var/lib/cairn/chunkserver

# Overrides the detected medium, which can be wrong for virtual disks: `ram`, `ssd` or `hdd`. Give one value for all directories,
# or a list with one per directory. If the cluster has disks, replicas in `ram` count only for the class `scratch`.
#media: []

# Do not format empty directories. Enable this once the volumes exist: a disk that is not mounted after a reboot is then reported
# as missing, instead of getting a new volume in its mount point. The chunkserver refuses to start only if all volumes are missing.
#require_formatted: false

# File with the key that encrypts new data directories with fscrypt: the output of `openssl rand -hex 64`. See docs/guides/encryption.md.
# Further lines can hold older keys, which only unlock.
#encryption_key_file: ""

# A program, and its arguments, that prints the key instead, such as [sh, -c, "clevis decrypt < /etc/cairn/key.jwe"].
#encryption_key_command: []

# Declares that the disks are encrypted with AES-256 in a way that cannot be detected, as on cloud disks or ZFS.
#encryption_declared: false

# Address for chunk reads and writes. Port 0 selects a free port.
#listen: 127.0.0.1:7410

# Address of /health, /live, /ready and /metrics. Empty disables them.
#http_listen: 127.0.0.1:7411

# Address at which clients and other chunkservers reach this chunkserver. Empty means the address that `listen` is bound to.
#advertise: ""

# Addresses of the masters.
#masters:
#  - 127.0.0.1:7400

# Failure domain of this machine. The master spreads the replicas of each chunk across racks.
#rack: default

# Allow ports without authentication on addresses other than loopback: `http_listen`, and `listen` if this chunkserver has not
# joined a secure cluster. In that case any client that can reach the port can read and write every chunk.
#insecure_any_interface: false

# Allow `http_listen`, and no other port, on addresses other than loopback. That port has no authentication and changes nothing.
#http_any_interface: false

# Format of the log on standard error: `text` or `json`.
#log_format: text

# Log filter, in the syntax of Rust's `tracing` crate.
#log_filter: info

# Number of threads for disk I/O, per data directory.
#disk_threads: 4

# Memory limit for received data, across all connections.
#payload_bytes: 256MiB

# Memory limit for received data, per connection.
#payload_bytes_per_connection: 64MiB

# Maximum number of inbound connections.
#connections: 4096

# Timeouts and limits.
#tuning:
# Space that the chunkserver always leaves free on each disk.
#  reserve_bytes: 1GiB
# Time for which dropped replicas stay in quarantine before their files are deleted.
#  quarantine_ms: 1h
# Scrub rate per disk. 0 disables scrubbing.
#  scrub_bytes_per_second: 8MiB
# Size at which the journal of a volume is rewritten. A small volume uses a 32nd of its capacity instead, but at least 1 MiB.
#  journal_bytes: 64MiB
# Maximum number of concurrent reads per connection. Further reads are rejected as busy.
#  reads_per_connection: 64
# Limit on data that is in flight to the disk, per open chunk. Keep it at least twice the clients' `write_window_bytes`.
#  append_window_bytes: 32MiB
# Delay before reconnecting to a master.
#  reconnect_ms: 1s
# Size of one read when copying or scrubbing a replica, up to 1 MiB.
#  copy_read_bytes: 1MiB
# Number of concurrent reads when copying a replica.
#  copy_reads: 4
# A copy switches to another source after this time without a response.
#  copy_timeout_ms: 10s
# Delay between sealing a chunk of an `async` file and syncing it. 0 syncs the chunk as it is sealed.
#  lazy_sync_ms: 5s
# Limit on sealed but unsynced data per disk. After a power loss, the chunkserver verifies this data before it uses the disk.
#  lazy_sync_bytes: 2GiB
# Writes up to this size are made durable in the journal, and their chunk files are synced `lazy_sync_ms` later.
# 0 syncs the chunk file for every write.
#  small_write_bytes: 64KiB
# The last chunk of an append log is sealed after this time without an append.
#  tail_idle_ms: 24h
# A volume goes out of service when one of its operations has taken this long, and returns when it responds.
#  disk_timeout_ms: 20s
