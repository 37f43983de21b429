# For `promtool test rules`: each alert fires for what it is about, after its time, and none for a healthy cluster.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{instance="namenode"}', values: "4+0x60" }
      - { series: 'doldam_namenode_missing_blocks{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_recoveries_shortened_total{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_repair_paused{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_under_replicated_blocks{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_degraded_stripes{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_misplaced_stripes{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_failed_conversions_total{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_dead{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_nodes_foreign{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_nodes_conflicting{instance="namenode"}', values: "0+0x60" }
      # A large disk has enough left when a tenth is not.
      - { series: 'doldam_namenode_disk_capacity_bytes{instance="namenode"}', values: "1000000000000+0x60" }
      - { series: 'doldam_namenode_disk_available_bytes{instance="namenode"}', values: "50000000000+0x60" }
      - { series: 'doldam_namenode_journal_sync_seconds_bucket{instance="namenode", le="0.1"}', values: "0+60x60" }
      - { series: 'doldam_namenode_journal_sync_seconds_bucket{instance="namenode", le="+Inf"}', values: "0+60x60" }
      - { series: 'doldam_namenode_audit_lines_dropped_total{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_recoveries_stuck{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_datanode_registered{instance="datanode"}', values: "1+0x60" }
      - { series: 'doldam_datanode_folder_failed{instance="datanode", folder="/disk1"}', values: "0+0x60" }
      - { series: 'doldam_datanode_available_bytes{instance="datanode", folder="/disk1"}', values: "1000000000000+0x60" }
      - { series: 'doldam_datanode_scrub_oldest_seconds{instance="datanode", folder="/disk1"}', values: "90000+0x60" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 1h
        exp_samples: []

  - name: everything at once
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="namenode"}', values: "3+0x60" }
      - { series: 'doldam_namenode_missing_blocks{instance="namenode"}', values: "2+0x60" }
      - { series: 'doldam_namenode_recoveries_shortened_total{instance="namenode"}', values: "0 1+0x60" }
      - { series: 'doldam_namenode_repair_paused{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_under_replicated_blocks{instance="namenode"}', values: "5+0x60" }
      - { series: 'doldam_namenode_degraded_stripes{instance="namenode"}', values: "2+0x60" }
      - { series: 'doldam_namenode_misplaced_stripes{instance="namenode"}', values: "2+0x60" }
      - { series: 'doldam_namenode_failed_conversions_total{instance="namenode"}', values: "0+1x60" }
      - { series: 'doldam_namenode_nodes_dead{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_foreign{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_conflicting{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_disk_capacity_bytes{instance="namenode"}', values: "50000000000+0x60" }
      - { series: 'doldam_namenode_disk_available_bytes{instance="namenode"}', values: "4000000000+0x60" }
      - { series: 'doldam_namenode_journal_sync_seconds_bucket{instance="namenode", le="0.1"}', values: "0+0x60" }
      - { series: 'doldam_namenode_journal_sync_seconds_bucket{instance="namenode", le="1"}', values: "0+60x60" }
      - { series: 'doldam_namenode_journal_sync_seconds_bucket{instance="namenode", le="+Inf"}', values: "0+60x60" }
      - { series: 'doldam_namenode_audit_lines_dropped_total{instance="namenode"}', values: "0+1x60" }
      - { series: 'doldam_namenode_recoveries_stuck{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_datanode_registered{instance="datanode"}', values: "0+0x60" }
      - { series: 'doldam_datanode_folder_failed{instance="datanode", folder="/disk1"}', values: "1+0x60" }
      - { series: 'doldam_datanode_available_bytes{instance="datanode", folder="/disk1"}', values: "0+0x60" }
      - { series: 'doldam_datanode_available_bytes{instance="datanode", folder="/disk2"}', values: "1073741824+0x60" }
      - { series: 'doldam_datanode_available_bytes{instance="datanode", folder="/disk3"}', values: "0+0x60" }
      - { series: 'doldam_datanode_folder_draining{instance="datanode", folder="/disk3"}', values: "1+0x60" }
      - { series: 'doldam_datanode_scrub_oldest_seconds{instance="datanode", folder="/disk2"}', values: "1300000+0x60" }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="DoldamAuditLinesDropped"}', value: 1 }
          - { labels: '{alertname="DoldamBlocksMissing"}', value: 1 }
          - { labels: '{alertname="DoldamBytesLost"}', value: 1 }
          - { labels: '{alertname="DoldamDataFolderFailed"}', value: 1 }
          - { labels: '{alertname="DoldamDatanodeConflict"}', value: 1 }
          - { labels: '{alertname="DoldamForeignDatanodes"}', value: 1 }
          - { labels: '{alertname="DoldamNotVerified"}', value: 1 }
          - { labels: '{alertname="DoldamRepairHoldsStill"}', value: 1 }
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="DoldamAuditLinesDropped"}', value: 1 }
          - { labels: '{alertname="DoldamBlocksMissing"}', value: 1 }
          - { labels: '{alertname="DoldamBlocksUnderReplicated"}', value: 1 }
          - { labels: '{alertname="DoldamConversionsFailing"}', value: 1 }
          - { labels: '{alertname="DoldamStripesDegraded"}', value: 1 }
          - { labels: '{alertname="DoldamStripesMisplaced"}', value: 1 }
          - { labels: '{alertname="DoldamBytesLost"}', value: 1 }
          - { labels: '{alertname="DoldamDataFolderFailed"}', value: 1 }
          - { labels: '{alertname="DoldamDatanodeConflict"}', value: 1 }
          - { labels: '{alertname="DoldamForeignDatanodes"}', value: 1 }
          - { labels: '{alertname="DoldamDatanodeDead"}', value: 1 }
          - { labels: '{alertname="DoldamDatanodeFull"}', value: 1 }
          - { labels: '{alertname="DoldamDatanodeUnregistered"}', value: 1 }
          - { labels: '{alertname="DoldamFileStuck"}', value: 1 }
          - { labels: '{alertname="DoldamJournalSlow"}', value: 1 }
          - { labels: '{alertname="DoldamNamenodeDiskFull"}', value: 1 }
          - { labels: '{alertname="DoldamNotVerified"}', value: 1 }
          - { labels: '{alertname="DoldamRepairHoldsStill"}', value: 1 }
    alert_rule_test:
      # Not for the directories that failed or are draining.
      - alertname: DoldamDatanodeFull
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, instance: datanode, folder: /disk2 }
            exp_annotations:
              summary: datanode has 1GiB left for new blocks in /disk2.
              action: Add a datanode and run `doldam admin balance`, or delete files.

  - name: without a namenode its datanodes are not blamed
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_datanode_registered{instance="datanode"}', values: "0+0x60" }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS)
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DoldamNamenodeDown"}', value: 1 }

  - name: damaged metadata and old backups
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="namenode"}', values: "3+0x60" }
      - { series: 'doldam_namenode_store_scrub_errors{instance="namenode"}', values: "0x20 1+0x40" }
      - { series: 'doldam_namenode_disputed_blocks{instance="namenode"}', values: "0x20 1+0x40" }
      - { series: 'doldam_namenode_datanode_backups_failing{instance="namenode"}', values: "0x20 1+0x40" }
      - { series: 'doldam_namenode_backup_interval_seconds{instance="namenode"}', values: "600+0x60" }
      - { series: 'doldam_namenode_restore_unconfirmed{instance="namenode"}', values: "1+0x60" }
      - { series: 'doldam_namenode_backup_last_success_timestamp_seconds{instance="namenode"}', values: "0+0x60" }
    promql_expr_test:
      - expr: ALERTS{alertname!="DoldamRestoreUnconfirmed"} or ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="DoldamRestoreUnconfirmed"}', value: 1 }
          - { labels: '{alertname="DoldamBackupOld"}', value: 1 }
          - { labels: '{alertname="DoldamBlocksDisputed"}', value: 1 }
          - { labels: '{alertname="DoldamDatanodeBackupsFailing"}', value: 1 }
          - { labels: '{alertname="DoldamMetadataDamaged"}', value: 1 }

  - name: backups are not scheduled
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="namenode"}', values: "3+0x60" }
      - { series: 'doldam_namenode_backup_interval_seconds{instance="namenode"}', values: "0+0x60" }
      - { series: 'doldam_namenode_backup_last_success_timestamp_seconds{instance="namenode"}', values: "0+0x60" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 1h
        exp_samples: []

  - name: a datanode at its limits
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="namenode"}', values: "3+0x60" }
      - { series: 'doldam_log_dropped_lines_total{instance="datanode"}', values: "0x20 1+1x40" }
      - { series: 'doldam_datanode_free_inodes{instance="datanode", folder="/disk1"}', values: "900000x20 500+0x40" }
      - { series: 'doldam_datanode_requests_total{instance="datanode", outcome="busy"}', values: "0x20 0+600x40" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 15m
        exp_samples: []
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="DoldamDatanodeBusy"}', value: 1 }
          - { labels: '{alertname="DoldamDatanodeLowOnInodes"}', value: 1 }
          - { labels: '{alertname="DoldamLogLinesDropped"}', value: 1 }

  - name: a lone namenode with the metrics of a group
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples: []

  - name: a healthy group, with one failover
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_member_lag_entries{job="doldam-namenode", instance="nn1"}', values: "40+0x60" }
      - { series: 'doldam_namenode_leader_changes_total{job="doldam-namenode", instance="nn1"}', values: "0x20 1+0x40" }
      - { series: 'up{job="doldam-namenode", instance="nn2"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn2"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn2"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn2"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn2"}', values: "2+0x60" }
      - { series: 'doldam_namenode_backup_interval_seconds{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_backup_last_success_timestamp_seconds{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: one of three members is down
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn1"}', values: "2+0x60" }
      - { series: 'doldam_namenode_member_lag_entries{job="doldam-namenode", instance="nn1"}', values: "50000+0x60" }
      - { series: 'up{job="doldam-namenode", instance="nn2"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn2"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn2"}', values: "3+0x60" }
      - { series: 'up{job="doldam-namenode", instance="nn3"}', values: "0+0x60" }
      - { series: 'doldam_datanode_registered{instance="datanode"}', values: "0+0x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="DoldamMemberDown"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DoldamDatanodeUnregistered"}', value: 1 }
          - { labels: '{alertname="DoldamMemberDown"}', value: 1 }
          - { labels: '{alertname="DoldamNoFailureTolerance"}', value: 1 }

  - name: the disk of one of three members hangs
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters_healthy{job="doldam-namenode", instance="nn1"}', values: "2+0x60" }
      - { series: 'doldam_namenode_failures_tolerated{job="doldam-namenode", instance="nn1"}', values: "0+0x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DoldamMemberUnhealthy"}', value: 1 }
          - { labels: '{alertname="DoldamNoFailureTolerance"}', value: 1 }

  - name: one of five members is cut off from the others
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "5+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn1"}', values: "5+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn1"}', values: "4+0x60" }
      - { series: 'up{job="doldam-namenode", instance="nn2"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn2"}', values: "5+0x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DoldamMemberUnreachable"}', value: 1 }

  - name: without a quorum the datanodes are not blamed
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "0+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "0+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "0+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'up{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'up{job="doldam-namenode", instance="nn3"}', values: "0+0x60" }
      - { series: 'doldam_datanode_registered{instance="datanode"}', values: "0+0x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DoldamMemberDown"}', value: 2 }
          - { labels: '{alertname="DoldamNoLeader"}', value: 1 }

  - name: a lone namenode is down while another one runs
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'up{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DoldamNamenodeDown"}', value: 1 }

  - name: a lagging member and an unstable leader
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn1"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_voters_reachable{job="doldam-namenode", instance="nn1"}', values: "3+0x60" }
      - { series: 'doldam_namenode_member_lag_entries{job="doldam-namenode", instance="nn1"}', values: "50000+0x60" }
      - { series: 'doldam_namenode_leader_changes_total{job="doldam-namenode", instance="nn1"}', values: "0+1x60" }
      - { series: 'up{job="doldam-namenode", instance="nn2"}', values: "1+0x60" }
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_is_leader{job="doldam-namenode", instance="nn2"}', values: "0+0x60" }
      - { series: 'doldam_namenode_has_leader{job="doldam-namenode", instance="nn2"}', values: "1+0x60" }
      - { series: 'doldam_namenode_members{job="doldam-namenode", instance="nn2"}', values: "3+0x60" }
      - { series: 'doldam_namenode_member_lag_entries{job="doldam-namenode", instance="nn2"}', values: "50000+0x60" }
      - { series: 'doldam_namenode_leader_changes_total{job="doldam-namenode", instance="nn2"}', values: "0+1x60" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DoldamLeaderChangesFrequent"}', value: 1 }
          - { labels: '{alertname="DoldamMemberLagging"}', value: 1 }

  - name: members rebuild themselves while running and at startup
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{job="doldam-namenode", instance="nn1"}', values: "3+0x90" }
      - { series: 'doldam_namenode_rebuilds_total{job="doldam-namenode", instance="nn2"}', values: "0x5 1+0x90" }
      - { series: 'doldam_namenode_rebuilds_total{job="doldam-namenode", instance="nn3"}', values: "_x5 1+0x90" }
      - { series: 'process_start_time_seconds{job="doldam-namenode", instance="nn3"}', values: "_x5 300+0x90" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DoldamMemberRebuilt"}', value: 2 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: []

  - name: certificates that are absent, current, renewed late, expiring and expired
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="open"}', values: "3+0x60" }
      - { series: 'doldam_namenode_certificate_expiry_timestamp_seconds{instance="open"}', values: "0+0x60" }
      - { series: 'doldam_namenode_certificate_expiry_timestamp_seconds{instance="current"}', values: "5184000+0x60" }
      - { series: 'doldam_namenode_certificate_expiry_timestamp_seconds{instance="renewed"}', values: "1+0x5 7776000+0x55" }
      # 14 days and 20 minutes.
      - { series: 'doldam_namenode_certificate_expiry_timestamp_seconds{instance="expiring"}', values: "1210800+0x60" }
      - { series: 'doldam_namenode_certificate_expiry_timestamp_seconds{instance="expired"}', values: "1+0x60" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="DoldamCertificateExpiring", instance="expired"}', value: 1 }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="DoldamCertificateExpiring", instance="expired"}', value: 1 }
          - { labels: '{alertname="DoldamCertificateExpiring", instance="expiring"}', value: 1 }

  - name: occasional, brief and sustained authentication failures
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="occasional"}', values: "3+0x60" }
      - { series: 'doldam_namenode_authentication_failures_total{instance="occasional"}', values: "0+2x60" }
      - { series: 'doldam_namenode_authentication_failures_total{instance="brief"}', values: "0+0x8 500+0x52" }
      - { series: 'doldam_namenode_authentication_failures_total{instance="sustained"}', values: "0+30x30 900+0x30" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DoldamAuthenticationFailures", instance="sustained"}', value: 1 }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: mirrors that keep up, are stuck, have no snapshot yet, and are down
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="namenode"}', values: "3+0x30" }
      - { series: 'doldam_mirror_lag_seconds{instance="current"}', values: "90+0x30" }
      - { series: 'doldam_mirror_lag_seconds{instance="stuck"}', values: "0+60x30" }
      - { series: 'doldam_mirror_lag_seconds{instance="first"}', values: "Inf+0x12 60+0x18" }
      - { series: 'up{job="doldam-mirror", instance="down"}', values: "1+0x10 0+0x20" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DoldamMirrorLagging", instance="first"}', value: 1 }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="DoldamMirrorLagging", instance="stuck"}', value: 1 }
          - { labels: '{alertname="DoldamMirrorDown", instance="down"}', value: 1 }

  - name: keys, server certificates, a CA and an HTTPS certificate that become due after 20 minutes
    interval: 1m
    input_series:
      - { series: 'doldam_namenode_nodes_live{instance="none"}', values: "3+0x60" }
      - { series: 'doldam_namenode_access_keys_expiring{instance="none"}', values: "0+0x60" }
      - { series: 'doldam_namenode_access_keys_expiring{instance="due"}', values: "0+0x20 2+0x40" }
      - { series: 'doldam_namenode_server_certificates_expiring{instance="none"}', values: "0+0x60" }
      - { series: 'doldam_namenode_server_certificates_expiring{instance="due"}', values: "0+0x20 2+0x40" }
      - { series: 'doldam_namenode_ca_expiry_timestamp_seconds{instance="none"}', values: "0+0x60" }
      - { series: 'doldam_namenode_ca_expiry_timestamp_seconds{instance="due"}', values: "31537200+0x60" }
      - { series: 'doldam_https_certificate_expiry_timestamp_seconds{instance="none"}', values: "0+0x60" }
      - { series: 'doldam_https_certificate_expiry_timestamp_seconds{instance="due"}', values: "1210800+0x60" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="DoldamAccessKeysExpiring", instance="due"}', value: 1 }
          - { labels: '{alertname="DoldamServerCertificatesExpiring", instance="due"}', value: 1 }
          - { labels: '{alertname="DoldamCaExpiring", instance="due"}', value: 1 }
          - { labels: '{alertname="DoldamHttpsCertificateExpiring", instance="due"}', value: 1 }

  - name: history is evicted, and loses blocks
    interval: 1m
    input_series:
      - { series: 'up{job="doldam-namenode", instance="namenode"}', values: "1+0x100" }
      - { series: 'doldam_namenode_nodes_live{instance="namenode"}', values: "4+0x100" }
      - { series: 'doldam_namenode_history_evicted_entries{instance="namenode"}', values: "5+0x10 9+0x90" }
      - { series: 'doldam_namenode_history_missing_blocks{instance="namenode"}', values: "0+0x10 2+0x90" }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS)
        eval_time: 5m
        exp_samples: []
      - expr: group by (alertname) (ALERTS)
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DoldamHistoryEvicted"}', value: 1 }
          - { labels: '{alertname="DoldamHistoryMissing"}', value: 1 }
