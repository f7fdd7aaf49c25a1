# A client's settings. Every key is optional; the values here are the defaults. To change one, remove the `#` before it, and
# before `tuning:` if it stands below that; or write a line of your own.
# Looked for in $CAIRN_CONFIG, $XDG_CONFIG_HOME/cairn/client.yaml, ~/.config/cairn/client.yaml and /etc/cairn/client.yaml, in this
# order.

# The masters.
#masters:
#  - 127.0.0.1:7400

# As whom; empty: the member whose identity is used, else the user of the process, with that user's groups. In a closed cluster only root
# may name others.
#user: ""
#groups: []

# The file that proves who this is in a closed cluster; empty: the one that `cairn join` wrote, if it is for these masters; none: none.
#identity: ""

# The client's own settings. Times in ms, s, m, h or d, without a unit in milliseconds; sizes in MiB, GiB, MB, …,
# without a unit in bytes.
#tuning:
# A request to the master without an answer for so long is sent again.
#  request_timeout_ms: 5s
# An operation that did not succeed for so long fails.
#  operation_deadline_ms: 1m
# First pause before a retry; it doubles up to sixteen times as long.
#  retry_ms: 100ms
# What is only read may be so old, and then masters answer that don't lead; while none leads it may be older. 0: always the newest.
#  stale_ms: 0s
# A read without an answer for so long is tried at another replica.
#  read_timeout_ms: 5s
# A write without an acknowledgement for so long goes on in a new chunk.
#  append_timeout_ms: 4s
# How long a chunk that is written waits for its slowest replica before it is sealed without it.
#  settle_ms: 0s
# How often the master is told of a file that is still being written, so that it does not expire.
#  keep_upload_ms: 1m
# Bytes sent and not yet acknowledged, for one open file; bytes in one frame.
#  write_window_bytes: 16MiB
#  frame_bytes: 1MiB
# Bytes of one read of a replica, and reads under way at once for one call.
#  read_bytes: 1MiB
#  parallel_reads: 8
# Chunk locations remembered.
#  cache_entries: 65536
# New files: replicas (N), replicas needed to acknowledge (W), chunk size; 0 takes the master's defaults.
#  replication: 0
#  quorum: 0
#  chunk_bytes: 0
# sync: acknowledged bytes survive power loss. async: they survive the death of every process.
#  durability: sync
