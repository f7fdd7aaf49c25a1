# Alert rules for Prometheus. They expect the jobs `cairn-master` and `cairn-chunkserver` (docs/guides/monitoring.md has the scrape
# configuration). `critical` means that data can't be read or written now, or soon can't; `warning` can wait for the day.
groups:
  - name: cairn
    rules:
      - alert: CairnMasterDown
        expr: up{job="cairn-master"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The master at {{ $labels.instance }} does not answer. If it is the only one, nobody can open or store files; of three, the others go
            on, and no second one may fail. Look at its log (journalctl -u cairn-master) and start it. If its disk is lost, other masters
            fill a new one; without any, go on from a backup of its directory.
      - alert: CairnNoLeader
        expr: max(cairn_master_leads{job="cairn-master"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            No master leads: nobody can open or store files. Most of the masters must run and reach each other; `curl http://MASTER:7401/health`
            says of each for whom it waits, or what to do.
      - alert: CairnMasterNotReady
        expr: cairn_ready{job="cairn-master"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            The master at {{ $labels.instance }} runs and serves nobody. `curl http://{{ $labels.instance }}/health` says why: it waits for other
            masters, for its first chunkserver or for space, or it was started on an older copy of its directory.
      - alert: CairnLogFull
        expr: cairn_master_log_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The disk of the master at {{ $labels.instance }} is full. If it is the only one, files can be read, and nothing can be changed. Make room
            there, or give the file system more; the master goes on by itself.
      - alert: CairnDataMissing
        # Only who leads knows where replicas are. One that is left alone counts none.
        expr: cairn_master_missing_chunks > 0 unless on (job, instance) cairn_master_leads == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} chunks have no readable replica. Bring the chunkservers and disks back that `cairn status` shows as dead, lost or missing, and
            wipe nothing before; `cairn fsck` names the files, and says which chunks are corrupt instead.
      - alert: CairnRepairStuck
        expr: >-
          cairn_master_under_replicated_chunks > cairn_master_missing_chunks and cairn_master_copies == 0
          unless on (job, instance) cairn_master_leads == 0
        # Longer than `cold_repair_delay_ms`.
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} chunks lack replicas, and none is being copied. There are too few chunkservers, or these have no room:
            `cairn status` says which. Bring some back or add one.
      - alert: CairnGroupsHurt
        expr: >-
          cairn_master_hurt_groups > 0 and cairn_master_hurt_groups >= cairn_master_hurt_groups offset 1h
          unless on (job, instance) cairn_master_leads == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} groups of cold data survive fewer losses than they should, and they don't get fewer. `cairn fsck` says whether members are
            lost or share a chunkserver; each needs one of its own, with room. Bring chunkservers back or add one.
      - alert: CairnStripesWithoutRedundancy
        expr: cairn_master_stripe_server_tolerance == 0 unless on (job, instance) cairn_master_leads == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The loss of one more chunkserver would destroy erasure-coded data. Do not stop any. `cairn status` says whether a repair is running, or
            why none can; bring chunkservers back, add some, or free space.
      - alert: CairnStripesAtRisk
        expr: >-
          cairn_master_at_risk_stripes > 0 and cairn_master_at_risk_stripes >= cairn_master_at_risk_stripes offset 30m
          unless on (job, instance) cairn_master_leads == 0
        # Longer than `cold_repair_delay_ms`.
        for: 45m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} stripes survive fewer chunkserver or rack failures than guaranteed, and their number is not falling. The first line of
            `cairn status` says which failure would lose data, and what keeps the master from restoring the tolerance.
      - alert: CairnCodingFails
        # Each chunkserver that dies ends a few.
        expr: increase(cairn_master_derive_errors_total[15m]) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            Computing parity or lost chunks of cold data has failed again and again for an hour. The logs of the master and of the chunkservers say
            where: look for a dying disk, bad memory, or chunkservers that can't reach each other.
      - alert: CairnChunkserverDown
        expr: up{job="cairn-chunkserver"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The chunkserver at {{ $labels.instance }} does not answer; its chunks are being copied to others. Look at the machine and at
            its log (journalctl -u cairn-chunkserver), and start it again.
      - alert: CairnChunkserverNotReady
        expr: cairn_ready{job="cairn-chunkserver"} == 0 unless on (instance) cairn_volume_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The chunkserver at {{ $labels.instance }} runs and does not serve. `curl http://{{ $labels.instance }}/health` says why, mostly that it
            can't reach the master.
      - alert: CairnChunkserverSlow
        expr: cairn_master_slow_servers > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} chunkservers are much slower than the others: `cairn status` names them. Nobody waits for them; look for a dying disk
            (`smartctl -a`), swapping, or other programs on that machine.
      - alert: CairnDiskOutOfUse
        expr: cairn_volume_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Disk {{ $labels.volume }} of the chunkserver at {{ $labels.instance }} (the first of `data` is 0) is not used: missing, failed, read-only, or
            still being read after a start. `curl http://{{ $labels.instance }}/health` says why. Mount it again, or replace it.
      - alert: CairnDiskFull
        expr: cairn_volume_full == 1 or cairn_volume_no_inodes == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            Disk {{ $labels.volume }} of the chunkserver at {{ $labels.instance }} takes no new chunks: it has no space or no inodes. Delete what is not
            Cairn's there; otherwise it is enough that other disks have room.
      - alert: CairnSpaceLow
        expr: cairn_master_free_bytes < 0.1 * cairn_master_total_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: >-
            Less than a tenth of the cluster's space is free. `cairn df` shows what takes it; `cairn trash empty` gives back what was deleted; or add
            disks.
      - alert: CairnRot
        expr: increase(cairn_chunkserver_damage_found_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            The chunkserver at {{ $labels.instance }} has found damaged replicas, which are replaced by copies. If this comes back, a disk is dying:
            look at `smartctl -a` and at the kernel's log.
      - alert: CairnJournalDamaged
        # Found at a start; told for an hour.
        expr: cairn_chunkserver_damaged_journals_total > 0 unless cairn_chunkserver_damaged_journals_total offset 1h > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            A journal of the chunkserver at {{ $labels.instance }} was damaged; what it described is copied from others. Look at
            that disk's health before you trust it again.
      - alert: CairnDescriptorsLow
        expr: process_open_fds{job=~"cairn-.*"} > 0.8 * process_max_fds
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} has nearly as many files and connections open as it may; beyond that it gets slow. Raise LimitNOFILE in its unit,
            and start it again.
