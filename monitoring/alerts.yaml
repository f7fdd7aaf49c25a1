# Alert rules for Prometheus. They expect the jobs `cairn-master` and `cairn-chunkserver` (docs/guides/monitoring.md has the scrape
# configuration). `critical` means that data is, or soon will be, unreadable or unwritable; `warning` can wait for working hours.
groups:
  - name: cairn
    rules:
      - alert: CairnMasterDown
        expr: up{job="cairn-master"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The master at {{ $labels.instance }} is not responding. If it is the only master, clients cannot open or store files; a group of
            three continues but cannot survive a second failure. Check its log (journalctl -u cairn-master) and start it. If its disk is
            lost, the other masters fill a new one; if there are none, restore a backup of its directory.
      - alert: CairnNoLeader
        expr: max by (cluster, namespace) (cairn_master_leads{job="cairn-master"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            There is no leader, so clients cannot open or store files. A majority of the masters must be running and able to reach each
            other. `curl http://MASTER:7401/health` shows which peers each master is waiting for, or what to do.
      - alert: CairnMasterNotReady
        expr: cairn_ready{job="cairn-master"} == 0 unless cairn_master_disk_hung == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            The master at {{ $labels.instance }} is running but not serving requests. `curl http://{{ $labels.instance }}/health` gives the
            reason: it is waiting for other masters, its first chunkserver or disk space, or it was started on an outdated copy of its
            directory.
      - alert: CairnLogFull
        expr: cairn_master_log_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The disk of the master at {{ $labels.instance }} is full. If it is the only master, the cluster is read-only. Free some space or
            grow the file system; the master resumes automatically.
      - alert: CairnMasterDiskHung
        expr: cairn_master_disk_hung == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The disk of the master at {{ $labels.instance }} does not complete operations. If it is the only master, no change succeeds.
            Check the kernel's log (`dmesg`) and the disk; the master resumes automatically.
      - alert: CairnDataMissing
        # Only the leader knows where replicas are. A master that has lost its peers counts none.
        expr: cairn_master_missing_chunks > 0 unless on (cluster, namespace, job, instance) cairn_master_leads == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} chunks have no readable replica. Bring back the chunkservers and disks that `cairn status` shows as dead, lost or
            missing, and do not wipe anything until then. `cairn fsck` lists the affected files and shows which chunks are corrupt rather
            than missing.
      - alert: CairnRepairStuck
        expr: >-
          cairn_master_under_replicated_chunks > cairn_master_missing_chunks and cairn_master_copies == 0
          unless on (cluster, namespace, job, instance) cairn_master_leads == 0
        # Longer than `cold_repair_delay_ms`.
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} chunks are under-replicated and no repair is running. There are too few chunkservers, or they are out of space;
            `cairn status` shows which. Bring chunkservers back or add one.
      - alert: CairnGroupsHurt
        expr: >-
          cairn_master_hurt_groups > 0 and cairn_master_hurt_groups >= cairn_master_hurt_groups offset 1h
          unless on (cluster, namespace, job, instance) cairn_master_leads == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} erasure-coded stripes are degraded, and their number is not falling. `cairn fsck` shows whether shards are lost or
            share a chunkserver. Each shard needs its own chunkserver with free space. Bring chunkservers back or add one.
      - alert: CairnStripesWithoutRedundancy
        expr: cairn_master_stripe_server_tolerance == 0 unless on (cluster, namespace, job, instance) cairn_master_leads == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The loss of one more chunkserver would destroy erasure-coded data. Do not stop any. `cairn status` says whether a repair is running, or
            why none can; bring chunkservers back, add some, or free space.
      - alert: CairnStripesAtRisk
        expr: >-
          cairn_master_at_risk_stripes > 0 and cairn_master_at_risk_stripes >= cairn_master_at_risk_stripes offset 30m
          unless on (cluster, namespace, job, instance) cairn_master_leads == 0
        # Longer than `cold_repair_delay_ms`.
        for: 45m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} stripes survive fewer chunkserver or rack failures than guaranteed, and their number is not falling. The first line of
            `cairn status` says which failure would lose data, and what keeps the master from restoring the tolerance.
      - alert: CairnCodingFails
        # Every chunkserver failure causes a few errors.
        expr: increase(cairn_master_derive_errors_total[15m]) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            Encoding or reconstructing erasure-coded data has failed repeatedly for an hour. The master and chunkserver logs show where.
            Look for a failing disk, bad memory, or chunkservers that cannot reach each other.
      - alert: CairnChunkserverDown
        expr: up{job="cairn-chunkserver"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The chunkserver at {{ $labels.instance }} is not responding; its chunks are being re-replicated. Check the machine and its log
            (journalctl -u cairn-chunkserver), and restart it.
      - alert: CairnChunkserverNotReady
        expr: cairn_ready{job="cairn-chunkserver"} == 0 unless on (cluster, namespace, instance) cairn_volume_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The chunkserver at {{ $labels.instance }} is running but not serving requests. `curl http://{{ $labels.instance }}/health` gives
            the reason; usually it cannot reach the master.
      - alert: CairnChunkserverSlow
        expr: cairn_master_slow_servers > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} chunkservers are much slower than the others; `cairn status` lists them. Clients do not wait for them. Look for a
            failing disk (`smartctl -a`), swapping, or other programs on those machines.
      - alert: CairnDiskOutOfUse
        expr: cairn_volume_ready == 0 unless cairn_volume_hung == 1 unless cairn_volume_locked == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Disk {{ $labels.volume }} of the chunkserver at {{ $labels.instance }} (numbered from 0 in `data`) is unavailable: missing,
            failed, read-only, or still being scanned after startup. `curl http://{{ $labels.instance }}/health` gives the reason. Remount
            or replace the disk.
      - alert: CairnDiskHung
        expr: cairn_volume_hung == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Disk {{ $labels.volume }} of the chunkserver at {{ $labels.instance }} (numbered from 0 in `data`) does not complete operations.
            Its replicas are being repaired elsewhere, and it returns when it responds. Check the kernel's log (`dmesg`) and the disk.
      - alert: CairnDirectoryLocked
        expr: cairn_volume_locked == 1 or cairn_master_locked == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The kernel lacks the encryption key of a data directory at {{ $labels.instance }}. Its data is intact. `cairn status` names the
            key; restore it to the key file or the key service, and the directory returns automatically.
      - alert: CairnKeyLost
        expr: (cairn_volume_key_lost == 1 unless cairn_volume_locked == 1) or (cairn_master_key_lost == 1 unless cairn_master_locked == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The daemon at {{ $labels.instance }} cannot fetch the key of a data directory, which works only until the next reboot. Do not
            reboot. Restore the key, or move the data to other disks now.
      - alert: CairnDiskFull
        expr: cairn_volume_full == 1 or cairn_volume_no_inodes == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            Disk {{ $labels.volume }} of the chunkserver at {{ $labels.instance }} accepts no new chunks: it is out of space or inodes.
            Delete any files on it that do not belong to Cairn. Otherwise no action is needed as long as other disks have space.
      - alert: CairnSpaceLow
        expr: cairn_master_free_bytes < 0.1 * cairn_master_total_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: >-
            Less than 10% of the cluster's space is free. `cairn df` shows what uses it. Run `cairn trash empty` to reclaim deleted files,
            or add disks.
      - alert: CairnEarlyDeletionNear
        expr: cairn_master_early_deletion_near == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Too few chunkservers have a tenth of their space left. Once they are full, the leader deletes trash and scheduled snapshots
            early. `cairn df` shows what uses the space. Delete files, or add disks.
      - alert: CairnEarlyDeletion
        # The time is in the log, so the alert survives a restart or failover.
        expr: time() - max by (cluster, namespace, job) (cairn_master_last_early_deletion_timestamp_seconds > 0) < 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: >-
            In the last day the cluster was full, and deleted trash or scheduled snapshots early. Search the masters' logs for
            `early deletion` to find what is gone. Delete files, or add disks.
      - alert: CairnQuotaNearlyFull
        # One alert for each directory, whichever master reports it. A limit of 0 is deliberate, and raises none.
        expr: >-
          max by (cluster, namespace, directory) (
            (
              cairn_master_quota_used_bytes / (cairn_master_quota_limit_bytes > 0) >= 0.9
              or cairn_master_quota_used_inodes / (cairn_master_quota_limit_inodes > 0) >= 0.9
            )
            unless on (cluster, namespace, job, instance) cairn_master_leads == 0
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            Directory {{ $labels.directory }} uses {{ $value | humanizePercentage }} of its quota. At the limit, its users cannot add data.
            `cairn status` shows its path. Delete files there, or raise the limit with `cairn quota set`.
      - alert: CairnDutyStalled
        expr: max by (cluster, namespace, duty) (cairn_master_duty_stalled unless on (cluster, namespace, job, instance) cairn_master_leads == 0) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The background duty {{ $labels.duty }} has work and makes no progress. The `stalled` lines of `cairn status` say where, and what
            to check.
      - alert: CairnMirrorLagging
        expr: max by (cluster, namespace, directory) (cairn_master_mirror_lag_seconds unless on (cluster, namespace, job, instance) cairn_master_leads == 0) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Standby {{ $labels.directory }} is {{ $value | humanizeDuration }} behind its source, and a failover would lose those changes.
            `cairn mirror status` shows its path and progress. Check that `cairn mirror run` is running, and read its errors.
      - alert: CairnRot
        expr: increase(cairn_chunkserver_damage_found_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            The chunkserver at {{ $labels.instance }} found corrupt replicas, which are being replaced from good copies. If this recurs, a
            disk is failing: check `smartctl -a` and the kernel log.
      - alert: CairnJournalDamaged
        # Detected at startup. The alert fires for an hour.
        expr: cairn_chunkserver_damaged_journals_total > 0 unless cairn_chunkserver_damaged_journals_total offset 1h > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            A journal of the chunkserver at {{ $labels.instance }} was corrupt; the affected replicas are being copied from other
            chunkservers. Check the disk's health before you rely on it again.
      - alert: CairnDescriptorsLow
        expr: process_open_fds{job=~"cairn-.*"} > 0.8 * process_max_fds
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} is close to its limit of open files and connections, and will slow down if it reaches it. Raise
            LimitNOFILE in its systemd unit and restart it.
