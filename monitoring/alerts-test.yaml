# promtool test rules monitoring/alerts-test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster raises no alert, even while its master starts
    interval: 1m
    input_series:
      - {series: 'up{job="cairn-master", instance="m:7401"}', values: '1x120'}
      - {series: 'cairn_ready{job="cairn-master", instance="m:7401"}', values: '0 1x119'}
      - {series: 'cairn_master_missing_chunks{job="cairn-master", instance="m:7401"}', values: '9 0x119'}
      - {series: 'cairn_master_under_replicated_chunks{job="cairn-master", instance="m:7401"}', values: '9 0x119'}
      - {series: 'cairn_master_copies{job="cairn-master", instance="m:7401"}', values: '0x120'}
      - {series: 'cairn_master_free_bytes{job="cairn-master", instance="m:7401"}', values: '50x120'}
      - {series: 'cairn_master_total_bytes{job="cairn-master", instance="m:7401"}', values: '100x120'}
      - {series: 'cairn_ready{job="cairn-chunkserver", instance="a:7411"}', values: '1x120'}
      - {series: 'cairn_volume_ready{job="cairn-chunkserver", instance="a:7411", volume="0"}', values: '1x120'}
      - {series: 'cairn_chunkserver_damage_found_total{job="cairn-chunkserver", instance="a:7411"}', values: '3x120'}
      - {series: 'cairn_chunkserver_damaged_journals_total{job="cairn-chunkserver", instance="a:7411"}', values: '1x120'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 100m, exp_samples: []}
  - name: missing chunks alert after two minutes
    interval: 1m
    input_series:
      - {series: 'cairn_master_missing_chunks{job="cairn-master", instance="m:7401"}', values: '0x4 3x10'}
      - {series: 'cairn_master_under_replicated_chunks{job="cairn-master", instance="m:7401"}', values: '0x4 3x30'}
      - {series: 'cairn_master_copies{job="cairn-master", instance="m:7401"}', values: '0x40'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 6m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="CairnDataMissing", alertstate="firing", severity="critical", job="cairn-master", instance="m:7401"}'
            value: 1
  - name: the last of three masters knows no replicas but raises no missing-data alert
    interval: 1m
    input_series:
      - {series: 'up{job="cairn-master", instance="a:7401"}', values: '1x30'}
      - {series: 'up{job="cairn-master", instance="b:7401"}', values: '0x30'}
      - {series: 'cairn_ready{job="cairn-master", instance="a:7401"}', values: '0x30'}
      - {series: 'cairn_master_leads{job="cairn-master", instance="a:7401"}', values: '0x30'}
      - {series: 'cairn_master_missing_chunks{job="cairn-master", instance="a:7401"}', values: '5x30'}
      - {series: 'cairn_master_under_replicated_chunks{job="cairn-master", instance="a:7401"}', values: '9x30'}
      - {series: 'cairn_master_copies{job="cairn-master", instance="a:7401"}', values: '0x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="CairnMasterDown", alertstate="firing", severity="critical", job="cairn-master", instance="b:7401"}', value: 1}
          - {labels: 'ALERTS{alertname="CairnNoLeader", alertstate="firing", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="CairnMasterNotReady", alertstate="firing", severity="critical", job="cairn-master", instance="a:7401"}', value: 1}
  - name: the leader of three masters reports missing chunks
    interval: 1m
    input_series:
      - {series: 'cairn_master_leads{job="cairn-master", instance="a:7401"}', values: '1x30'}
      - {series: 'cairn_master_leads{job="cairn-master", instance="b:7401"}', values: '0x30'}
      - {series: 'cairn_master_missing_chunks{job="cairn-master", instance="a:7401"}', values: '5x30'}
      - {series: 'cairn_master_log_full{job="cairn-master", instance="b:7401"}', values: '1x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="CairnDataMissing", alertstate="firing", severity="critical", job="cairn-master", instance="a:7401"}', value: 1}
          - {labels: 'ALERTS{alertname="CairnLogFull", alertstate="firing", severity="critical", job="cairn-master", instance="b:7401"}', value: 1}
  - name: under-replicated chunks alert only if none is being copied
    interval: 1m
    input_series:
      - {series: 'cairn_master_missing_chunks{instance="stuck"}', values: '0x40'}
      - {series: 'cairn_master_under_replicated_chunks{instance="stuck"}', values: '5x40'}
      - {series: 'cairn_master_copies{instance="stuck"}', values: '0x40'}
      - {series: 'cairn_master_missing_chunks{instance="busy"}', values: '0x40'}
      - {series: 'cairn_master_under_replicated_chunks{instance="busy"}', values: '5x40'}
      - {series: 'cairn_master_copies{instance="busy"}', values: '4x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 30m
        exp_samples:
          - {labels: 'ALERTS{alertname="CairnRepairStuck", alertstate="firing", severity="warning", instance="stuck"}', value: 1}
  - name: a chunkserver that is not ready because of its disk raises one alert, not two
    interval: 1m
    input_series:
      - {series: 'cairn_ready{job="cairn-chunkserver", instance="a:7411"}', values: '0x30'}
      - {series: 'cairn_volume_ready{job="cairn-chunkserver", instance="a:7411", volume="0"}', values: '1x30'}
      - {series: 'cairn_volume_ready{job="cairn-chunkserver", instance="a:7411", volume="1"}', values: '0x30'}
      - {series: 'cairn_ready{job="cairn-chunkserver", instance="b:7411"}', values: '0x30'}
      - {series: 'cairn_volume_ready{job="cairn-chunkserver", instance="b:7411", volume="0"}', values: '1x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="CairnDiskOutOfUse", alertstate="firing", severity="warning", job="cairn-chunkserver", instance="a:7411", volume="1"}'
            value: 1
          - labels: 'ALERTS{alertname="CairnChunkserverNotReady", alertstate="firing", severity="warning", job="cairn-chunkserver", instance="b:7411"}'
            value: 1
  - name: a hung disk raises only its own alert
    interval: 1m
    input_series:
      - {series: 'cairn_ready{job="cairn-chunkserver", instance="a:7411"}', values: '0x30'}
      - {series: 'cairn_volume_ready{job="cairn-chunkserver", instance="a:7411", volume="0"}', values: '0x30'}
      - {series: 'cairn_volume_hung{job="cairn-chunkserver", instance="a:7411", volume="0"}', values: '1x30'}
      - {series: 'cairn_ready{job="cairn-master", instance="m:7401"}', values: '0x30'}
      - {series: 'cairn_master_disk_hung{job="cairn-master", instance="m:7401"}', values: '1x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="CairnDiskHung", alertstate="firing", severity="warning", job="cairn-chunkserver", instance="a:7411", volume="0"}'
            value: 1
          - labels: 'ALERTS{alertname="CairnMasterDiskHung", alertstate="firing", severity="critical", job="cairn-master", instance="m:7401"}'
            value: 1
  - name: a locked volume and a lost key each raise one alert
    interval: 1m
    input_series:
      - {series: 'cairn_volume_ready{job="cairn-chunkserver", instance="a:7411", volume="0"}', values: '0x30'}
      - {series: 'cairn_volume_locked{job="cairn-chunkserver", instance="a:7411", volume="0"}', values: '1x30'}
      - {series: 'cairn_volume_key_lost{job="cairn-chunkserver", instance="a:7411", volume="0"}', values: '1x30'}
      - {series: 'cairn_master_key_lost{job="cairn-master", instance="m:7401"}', values: '1x30'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="CairnDirectoryLocked", alertstate="firing", severity="critical", job="cairn-chunkserver", instance="a:7411", volume="0"}'
            value: 1
          - labels: 'ALERTS{alertname="CairnKeyLost", alertstate="firing", severity="critical", job="cairn-master", instance="m:7401"}'
            value: 1
  - name: a damaged journal alerts for an hour after it is found at startup
    interval: 1m
    input_series:
      - {series: 'cairn_chunkserver_damaged_journals_total{instance="a"}', values: '0x10 1x200'}
    promql_expr_test:
      - expr: 'count(ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples: [{labels: '{}', value: 1}]
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 120m, exp_samples: []}
  - name: stripes under repair and a single encoding failure raise no alert
    interval: 1m
    input_series:
      - {series: 'cairn_master_hurt_groups{job="cairn-master", instance="slow"}', values: '0x70 900-1x200'}
      - {series: 'cairn_master_hurt_groups{job="cairn-master", instance="stuck"}', values: '0x70 9x200'}
      - {series: 'cairn_master_derive_errors_total{job="cairn-master", instance="slow"}', values: '0x150 4x120'}
      - {series: 'cairn_master_derive_errors_total{job="cairn-master", instance="stuck"}', values: '0+1x270'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 160m
        exp_samples:
          - {labels: 'ALERTS{alertname="CairnGroupsHurt", alertstate="firing", severity="warning", job="cairn-master", instance="stuck"}', value: 1}
          - {labels: 'ALERTS{alertname="CairnCodingFails", alertstate="firing", severity="warning", job="cairn-master", instance="stuck"}', value: 1}
  - name: stripes at risk alert if their number does not fall, and soon if one more failure loses data
    interval: 1m
    input_series:
      - {series: 'cairn_master_at_risk_stripes{job="cairn-master", instance="restoring"}', values: '0x40 900-1x100'}
      - {series: 'cairn_master_at_risk_stripes{job="cairn-master", instance="blocked"}', values: '0x40 9x100'}
      - {series: 'cairn_master_stripe_server_tolerance{job="cairn-master", instance="restoring"}', values: '2x40 0x2 1x100'}
      - {series: 'cairn_master_stripe_server_tolerance{job="cairn-master", instance="blocked"}', values: '2x40 0x100'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 50m, exp_samples: [{labels: '{}', value: 1}]}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 100m
        exp_samples:
          - {labels: 'ALERTS{alertname="CairnStripesAtRisk", alertstate="firing", severity="warning", job="cairn-master", instance="blocked"}', value: 1}
          - {labels: 'ALERTS{alertname="CairnStripesWithoutRedundancy", alertstate="firing", severity="critical", job="cairn-master", instance="blocked"}', value: 1}
  - name: a nearly full quota alerts once for its directory, unless its limit is 0 or only a follower reports it
    interval: 1m
    input_series:
      - {series: 'cairn_master_leads{job="cairn-master", instance="leader"}', values: '1x30'}
      - {series: 'cairn_master_leads{job="cairn-master", instance="follower"}', values: '0x30'}
      - {series: 'cairn_master_quota_used_bytes{job="cairn-master", instance="leader", directory="1"}', values: '90x30'}
      - {series: 'cairn_master_quota_limit_bytes{job="cairn-master", instance="leader", directory="1"}', values: '100x30'}
      - {series: 'cairn_master_quota_used_bytes{job="cairn-master", instance="leader", directory="2"}', values: '89x30'}
      - {series: 'cairn_master_quota_limit_bytes{job="cairn-master", instance="leader", directory="2"}', values: '100x30'}
      - {series: 'cairn_master_quota_used_inodes{job="cairn-master", instance="leader", directory="3"}', values: '10x30'}
      - {series: 'cairn_master_quota_limit_inodes{job="cairn-master", instance="leader", directory="3"}', values: '10x30'}
      - {series: 'cairn_master_quota_used_bytes{job="cairn-master", instance="leader", directory="4"}', values: '5x30'}
      - {series: 'cairn_master_quota_limit_bytes{job="cairn-master", instance="leader", directory="4"}', values: '0x30'}
      - {series: 'cairn_master_quota_used_bytes{job="cairn-master", instance="follower", directory="2"}', values: '99x30'}
      - {series: 'cairn_master_quota_limit_bytes{job="cairn-master", instance="follower", directory="2"}', values: '100x30'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="CairnQuotaNearlyFull", alertstate="firing", severity="warning", directory="1"}', value: 1}
          - {labels: 'ALERTS{alertname="CairnQuotaNearlyFull", alertstate="firing", severity="warning", directory="3"}', value: 1}

  - name: an early deletion is announced, and then reported for a day
    interval: 1m
    input_series:
      - {series: 'cairn_master_early_deletion_near{job="cairn-master", instance="a:7401"}', values: '1x10 0x1500'}
      - {series: 'cairn_master_last_early_deletion_timestamp_seconds{job="cairn-master", instance="a:7401"}', values: '0x9 600x1500'}
    promql_expr_test:
      - expr: &early 'count by (alertname) (ALERTS{alertname=~"CairnEarly.*", alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{labels: '{alertname="CairnEarlyDeletionNear"}', value: 1}]
      - {expr: *early, eval_time: 23h, exp_samples: [{labels: '{alertname="CairnEarlyDeletion"}', value: 1}]}
      - {expr: *early, eval_time: 25h, exp_samples: []}

  - name: only the leader alerts on a standby that is more than an hour behind
    interval: 1m
    input_series:
      - {series: 'cairn_master_leads{job="cairn-master", instance="leader"}', values: '1x30'}
      - {series: 'cairn_master_leads{job="cairn-master", instance="follower"}', values: '0x30'}
      - {series: 'cairn_master_mirror_lag_seconds{job="cairn-master", instance="leader", directory="1"}', values: '3300+60x30'}
      - {series: 'cairn_master_mirror_lag_seconds{job="cairn-master", instance="leader", directory="2"}', values: '300x30'}
      - {series: 'cairn_master_mirror_lag_seconds{job="cairn-master", instance="follower", directory="3"}', values: '9000x30'}
    promql_expr_test:
      - expr: &lagging 'count by (directory) (ALERTS{alertname="CairnMirrorLagging", alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - {expr: *lagging, eval_time: 15m, exp_samples: [{labels: '{directory="1"}', value: 1}]}

  - name: only a duty that stays stalled raises an alert
    interval: 1m
    input_series:
      - {series: 'cairn_master_leads{job="cairn-master", instance="leader"}', values: '1x30'}
      - {series: 'cairn_master_duty_stalled{job="cairn-master", instance="leader", duty="compaction"}', values: '1x30'}
      - {series: 'cairn_master_duty_stalled{job="cairn-master", instance="leader", duty="repair"}', values: '1x5 0x25'}
    promql_expr_test:
      - expr: &stalled 'count by (duty) (ALERTS{alertname="CairnDutyStalled", alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - {expr: *stalled, eval_time: 15m, exp_samples: [{labels: '{duty="compaction"}', value: 1}]}

  - name: each of two clusters has its own alerts, although their masters have the same names
    interval: 1m
    input_series:
      - {series: 'cairn_master_leads{job="cairn-master", cluster="east", instance="a:7401"}', values: '0x30'}
      - {series: 'cairn_master_leads{job="cairn-master", cluster="west", instance="a:7401"}', values: '1x30'}
      - {series: 'cairn_master_mirror_lag_seconds{job="cairn-master", cluster="west", instance="a:7401", directory="1"}', values: '9000x30'}
    promql_expr_test:
      - expr: 'count by (alertname, cluster) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="CairnNoLeader", cluster="east"}', value: 1}
          - {labels: '{alertname="CairnMirrorLagging", cluster="west"}', value: 1}

  - name: an alert keeps firing through a change of leader, although each master has labels of its own
    interval: 1m
    input_series:
      - {series: 'cairn_master_mirror_lag_seconds{job="cairn-master", instance="a:7401", pod="a", directory="1"}', values: '9000x10 stale'}
      - {series: 'cairn_master_mirror_lag_seconds{job="cairn-master", instance="b:7401", pod="b", directory="1"}', values: '_x11 9000x10'}
    promql_expr_test:
      - {expr: *lagging, eval_time: 12m, exp_samples: [{labels: '{directory="1"}', value: 1}]}
