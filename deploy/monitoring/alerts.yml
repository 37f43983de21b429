# Alert rules for Prometheus. Each has a suggested action. See also docs/troubleshooting.md.
# The rules for a group of namenodes expect all of its members, and no other group, in one job.
groups:
  - name: doldam
    rules:
      - alert: DoldamNamenodeDown
        # While any member of a group responds, DoldamMemberDown and DoldamNoLeader apply instead.
        expr: >-
          absent(doldam_namenode_nodes_live)
          or (up{job="doldam-namenode"} == 0 unless on (job) doldam_namenode_members > 1)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The namenode is not responding. Clients are waiting for it.
          action: Restart it on the same directory. If it refuses to start, its error names the cause.
      - alert: DoldamNoLeader
        expr: max by (job) (doldam_namenode_has_leader and doldam_namenode_members > 1) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The namenodes have no leader. Clients can neither read nor write.
          action: Start or reconnect members until a majority of the voters is up. `doldam doctor` names the unreachable ones.
      - alert: DoldamMemberDown
        expr: up{job="doldam-namenode"} == 0 and on (job) doldam_namenode_members > 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The namenode {{ $labels.instance }} is not responding."
          action: Restart it on the same directory. If it is lost, run `doldam admin remove-member` and join a new namenode.
      - alert: DoldamMemberUnreachable
        # A member that Prometheus cannot reach either has an alert of its own.
        expr: >-
          max by (job) (doldam_namenode_voters - doldam_namenode_voters_reachable and doldam_namenode_is_leader == 1)
          > count by (job) (up{job="doldam-namenode"}) - sum by (job) (up{job="doldam-namenode"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The leader cannot reach {{ $value }} voting namenodes."
          action: Check the network between the namenodes. `doldam admin members` names the unreachable ones.
      - alert: DoldamMemberUnhealthy
        expr: >-
          max by (job) (
            doldam_namenode_voters_reachable - doldam_namenode_voters_healthy and doldam_namenode_is_leader == 1
          ) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} running namenodes could not store the next change, or could not vote."
          action: Restart no other namenode. `doldam admin members` names the cause, such as a stalled disk.
      - alert: DoldamNoFailureTolerance
        # Release a0d672ed reports only how many voters are reachable.
        expr: >-
          max by (job) (
            (
              doldam_namenode_failures_tolerated == 0
              or doldam_namenode_voters_reachable <= floor(doldam_namenode_voters / 2) + 1
            )
            and doldam_namenode_is_leader == 1 and doldam_namenode_members > 1
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One more namenode failure can stop the cluster.
          action: Start the members that are down, or join namenodes until there are three voters. See `doldam doctor`.
      - alert: DoldamMemberLagging
        # The leader reports the largest lag. An unreachable voter also lags, but has its own alert.
        expr: >-
          max by (job) (
            doldam_namenode_member_lag_entries > 10000 and doldam_namenode_is_leader == 1
            unless doldam_namenode_voters_reachable < doldam_namenode_voters
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A namenode is {{ $value }} log entries behind the leader."
          action: Check its disk and its network. `doldam admin members` shows the lag of each member.
      - alert: DoldamLeaderChangesFrequent
        # Every member counts the same changes. A rolling restart of five members causes at most five.
        expr: max by (job) (increase(doldam_namenode_leader_changes_total[15m])) > 6
        labels: { severity: warning }
        annotations:
          summary: The leader changed more than six times in 15 minutes. Each change pauses clients.
          action: Check the namenodes' logs, disks and network. Set `stall_allowance`, and on a slow network also raise `election_timeout`.
      - alert: DoldamMemberRebuilt
        # A rebuild at startup is counted before the first scrape.
        expr: >-
          increase(doldam_namenode_rebuilds_total[1h]) > 0
          or (doldam_namenode_rebuilds_total > 0 and time() - process_start_time_seconds < 3600)
        labels: { severity: warning }
        annotations:
          summary: "The namenode {{ $labels.instance }} replaced its damaged or outdated metadata with the leader's."
          action: Its log gives the cause. Check its disk, and replace the disk if this happens again.
      - alert: DoldamBlocksMissing
        expr: doldam_namenode_missing_blocks > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} blocks have no good replica on any live datanode."
          action: Start a datanode that has their replicas. `doldam admin repair` lists these datanodes.
      - alert: DoldamBytesLost
        expr: increase(doldam_namenode_recoveries_shortened_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: A power failure lost flushed data at the end of files that were being written.
          action: The namenode's log names each file at ERROR level. Write the missing data again.
      - alert: DoldamRepairHoldsStill
        expr: doldam_namenode_repair_paused == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Re-replication is paused because many datanodes disappeared at once.
          action: Check the network and start the missing datanodes. If they will not return, run `doldam admin resume-repair`.
      - alert: DoldamForeignDatanodes
        expr: doldam_namenode_nodes_foreign > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} datanodes belong to another cluster. The namenode may have started on the wrong directory."
          action: Check that the namenode's directory is mounted. Keep the datanodes' data unchanged. `doldam doctor` names them.
      - alert: DoldamDatanodeConflict
        expr: doldam_namenode_nodes_conflicting > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} datanodes are refused because their identity or address is in use."
          action: "`doldam doctor` names them and the datanodes they conflict with."
      - alert: DoldamBlocksUnderReplicated
        expr: doldam_namenode_under_replicated_blocks > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} blocks have been under-replicated for half an hour."
          action: "`doldam admin repair` shows why they are waiting."
      - alert: DoldamStripesDegraded
        expr: doldam_namenode_degraded_stripes > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} erasure-coded stripes have been degraded for half an hour."
          action: "`doldam fsck` lists their files, and `doldam admin repair` shows why they are waiting."
      - alert: DoldamStripesMisplaced
        expr: doldam_namenode_misplaced_stripes > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} erasure-coded stripes have had too many blocks on one datanode, host or rack for half an hour."
          action: "`doldam fsck` shows what their blocks share. Add or return datanodes elsewhere."
      - alert: DoldamConversionsFailing
        expr: increase(doldam_namenode_failed_conversions_total[10m]) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Conversions to erasure coding keep failing. The data stays replicated.
          action: "`doldam doctor` names the latest cause."
      - alert: DoldamDatanodeDead
        expr: doldam_namenode_nodes_dead > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} datanodes are dead. Their replicas are re-replicated unless they return."
          action: Start them again. If one will not return, run `doldam admin forget` once its replicas are re-replicated.
      - alert: DoldamDatanodeUnregistered
        # A namenode that is down and a group without a leader have alerts of their own.
        expr: doldam_datanode_registered == 0 and on () (doldam_namenode_nodes_live unless doldam_namenode_is_leader == 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running but not registered with the namenode. Its replicas do not count."
          action: Check its log, and run `doldam doctor` on its machine to test the connection.
      - alert: DoldamDataFolderFailed
        expr: doldam_datanode_folder_failed == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} stopped using the failed data directory {{ $labels.folder }}."
          action: "Mount or replace its disk, then restart the datanode."
      - alert: DoldamDatanodeFull
        # A failed or draining directory also reports no space, but is not full.
        expr: >
          doldam_datanode_available_bytes < 10e9
          unless on (instance, folder) doldam_datanode_folder_failed == 1
          unless on (instance, folder) doldam_datanode_folder_draining == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left for new blocks in {{ $labels.folder }}."
          action: Add a datanode and run `doldam admin balance`, or delete files.
      - alert: DoldamNamenodeDiskFull
        # Less than 10% and less than 10 GB are free.
        expr: doldam_namenode_disk_available_bytes < clamp_max(0.1 * doldam_namenode_disk_capacity_bytes, 10e9)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize1024 }}B are left on the namenode's disk. When it is full, the namenode stops."
          action: Delete other files on that disk, or move the namenode's directory to a larger one.
      - alert: DoldamHistoryEvicted
        expr: delta(doldam_namenode_history_evicted_entries[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: History has given up earlier versions before their time, because space is short.
          action: Add datanodes. During an incident, keep the rest with `doldam history guarantee`.
      - alert: DoldamHistoryMissing
        expr: doldam_namenode_history_missing_blocks > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} blocks of deleted files have no live replica, so these files cannot be restored."
          action: Bring back offline datanodes and disks. The alert ends when the files expire or are purged.
      - alert: DoldamJournalSlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(doldam_namenode_journal_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The 99th percentile of journal syncs is {{ $value | humanizeDuration }}. Every change waits for a sync."
          action: Put the namenode's directory on a dedicated disk, preferably an SSD.
      - alert: DoldamAuditLinesDropped
        expr: increase(doldam_namenode_audit_lines_dropped_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} lines of the audit log were not written within 15 minutes."
          action: The namenode's log gives the cause. Its user needs write access to the directory of `audit_log`.
      - alert: DoldamFileStuck
        expr: doldam_namenode_recoveries_stuck > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} files whose writers are gone cannot be closed."
          action: "`doldam admin repair` lists them with their causes."
      - alert: DoldamNotVerified
        expr: doldam_datanode_scrub_oldest_seconds > 14 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} did not verify everything in {{ $labels.folder }} within two weeks."
          action: Raise `scrub_bytes_per_sec`.
      - alert: DoldamMetadataDamaged
        expr: doldam_namenode_store_scrub_errors > 0
        labels: { severity: critical }
        annotations:
          summary: "The scrubber found {{ $value }} damaged pages in the namenode's metadata."
          action: Keep the existing backups. Follow the steps for damaged metadata in docs/troubleshooting.md.
      - alert: DoldamBlocksDisputed
        expr: doldam_namenode_disputed_blocks > 0
        labels: { severity: critical }
        annotations:
          summary: "All replicas of {{ $value }} blocks disagree with the namenode's metadata. The replicas are kept."
          action: "The namenode's log names the blocks. Check the metadata with `doldam admin verify`."
      - alert: DoldamRestoreUnconfirmed
        expr: doldam_namenode_restore_unconfirmed == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: A restore is not confirmed, so nothing expires, and deleting restored files frees no space.
          action: Check the restored files, then run `doldam admin confirm-restore`.
      - alert: DoldamBackupOld
        expr: >-
          time() - doldam_namenode_backup_last_success_timestamp_seconds
          > 2 * (doldam_namenode_backup_interval_seconds > 0)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The last two scheduled metadata backups did not succeed.
          action: "The namenode's log gives the cause. Check that `backup_dir` is writable and has free space."
      - alert: DoldamDatanodeBackupsFailing
        expr: doldam_namenode_datanode_backups_failing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The metadata cannot be backed up to the datanodes.
          action: "`doldam doctor` gives the cause. Check that the namenode can connect to the datanodes."
      - alert: DoldamLogLinesDropped
        expr: increase(doldam_log_dropped_lines_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write its log and is dropping lines."
          action: Free space on the log disk, or restart the program that reads the log.
      - alert: DoldamDatanodeLowOnInodes
        expr: doldam_datanode_free_inodes < 100000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.folder }} on {{ $labels.instance }} has few free inodes."
          action: Delete or merge small files, or add a disk. Each replica needs two inodes.
      - alert: DoldamDatanodeBusy
        expr: sum by (instance) (rate(doldam_datanode_requests_total{outcome="busy"}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Clients are waiting because {{ $labels.instance }} or a datanode downstream of it is at a limit."
          action: Raise `streams_max`, `connections_max` or the limit on open files, or add datanodes.
      - alert: DoldamCertificateExpiring
        # 0 means no certificate. One of 90 days is renewed with 60 days left. If `certificate_lifetime` is less than
        # 30 days, lower the threshold to a third of it.
        expr: (doldam_namenode_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 24 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of the namenode {{ $labels.instance }} expires within 14 days or has expired."
          action: Its log says why the renewal fails. Check its clock and its disk, and run `doldam admin security status`.
      - alert: DoldamAccessKeysExpiring
        expr: doldam_namenode_access_keys_expiring > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} access keys expire soon or have expired."
          action: Run `doldam doctor`, which names them. Give their users new keys, and revoke the old ones.
      - alert: DoldamServerCertificatesExpiring
        expr: doldam_namenode_server_certificates_expiring > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} servers have not renewed their certificates."
          action: Run `doldam doctor`, which names them. Start them, or remove them with `doldam admin security revoke`.
      - alert: DoldamMirrorLagging
        expr: doldam_mirror_lag_seconds > 15 * 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The mirror {{ $labels.instance }} is more than 15 minutes behind its source."
          action: Read its log, which names the cause of failed passes. If none fails, raise --bwlimit or --parallel.
      - alert: DoldamMirrorDown
        expr: up{job="doldam-mirror"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The mirror {{ $labels.instance }} is not responding."
          action: Restart it with the same arguments, unless applications have switched to its target.
      - alert: DoldamCaExpiring
        expr: (doldam_namenode_ca_expiry_timestamp_seconds > 0) - time() < 365 * 24 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A trusted CA of the cluster expires within a year."
          action: Run `doldam admin security rotate ca`, replace the credentials files, and run `doldam admin security retire-ca`.
      - alert: DoldamHttpsCertificateExpiring
        expr: (doldam_https_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 24 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The HTTPS certificate of {{ $labels.instance }} expires within 14 days or has expired."
          action: Replace the files of `https_certificate` and `https_key`. The server reloads them.
      - alert: DoldamAuthenticationFailures
        # A few mistyped or expired keys stay below this rate.
        expr: rate(doldam_namenode_authentication_failures_total[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The namenode {{ $labels.instance }} refuses {{ $value | humanize }} calls per second for missing or invalid credentials."
          action: Find the clients' addresses in the audit log, under the result UNAUTHENTICATED. Give them valid credentials, or block them.
