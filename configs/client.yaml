# Configuration of Cairn clients. Every key is optional and is shown here with its default value.
# To change a setting, uncomment it (and `tuning:`, if it belongs to that section) or add a line of your own.
# Durations take ms, s, m, h or d and default to milliseconds. Sizes take MiB, GiB, MB and so on, and default to bytes.
# A client uses the first of these files that it finds: $CAIRN_CONFIG, $XDG_CONFIG_HOME/cairn/client.yaml,
# ~/.config/cairn/client.yaml, /etc/cairn/client.yaml.

# Addresses of the masters.
#masters:
#  - 127.0.0.1:7400

# User to act as. Empty means the user of the identity file, or else the user of the process.
# In a secure cluster only root may act as another user.
#user: ""

# Groups to act with. Empty means the groups of the user.
#groups: []

# Identity file (key and certificate) for a secure cluster. Empty means the file that `cairn join` wrote, if it applies to
# these masters. `none` connects without an identity.
#identity: ""

# Timeouts, limits and defaults for new files.
#tuning:
# The client resends a request to the master after this time without a response.
#  request_timeout_ms: 5s
# An operation fails after this time without success. `--timeout` overrides it.
#  operation_deadline_ms: 1m
# Delay before the first retry. It doubles with each retry, up to 16 times this value.
#  retry_ms: 100ms
# Allow stale reads from any master, up to this far out of date. While there is no leader, results may be older. 0 disables stale reads.
#  stale_ms: 0s
# The client tries another replica after this time without a response to a read.
#  read_timeout_ms: 5s
# The client continues in a new chunk after this time without an acknowledgement of a write.
#  append_timeout_ms: 4s
# Time to wait for the slowest replica before sealing a chunk without it.
#  settle_ms: 0s
# Interval at which the client renews an unfinished upload. Keep it well below the master's `upload_expiry_ms`.
#  keep_upload_ms: 1m
# Limit on unacknowledged data, per open file.
#  write_window_bytes: 16MiB
# Payload size of one frame sent to a chunkserver, up to 1 MiB.
#  frame_bytes: 1MiB
# Size of one read from a replica, up to 1 MiB.
#  read_bytes: 1MiB
# Number of concurrent replica reads per call.
#  parallel_reads: 8
# Number of chunks whose locations the client caches.
#  cache_entries: 65536
# Number of replicas of a new file (N). 0 uses the master's default.
#  replication: 0
# Number of replicas that must store a write before it is acknowledged (W). 0 uses the master's default.
#  quorum: 0
# Chunk size of a new file. 0 uses the master's default.
#  chunk_bytes: 0
# Durability mode of a new file. With `sync`, acknowledged data survives a power loss. With `async`, it survives process
# crashes, but not necessarily a power loss; see docs/reference/guarantees.md.
#  durability: sync
