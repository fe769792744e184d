# Alert rules for Prometheus: `rule_files: [alerts.yml]`. README.md explains each alert.
#
# `job` is the scrape job of all nodes of one cluster, `instance` the HTTP address of a node.
groups:
  - name: millpond-partitions
    rules:
      - alert: MillpondPartitionsNotServed
        expr: max by (job) (millpond_catalog_partitions) > sum by (job) (millpond_partitions_led)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: partitions have no leader"
          description: "The catalog has {{ $value }} partitions, but the reachable nodes lead fewer. `millpond cluster health` lists them."
      - alert: MillpondReplicaLeaderless
        expr: sum by (job, instance) (millpond_replicas_leaderless) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} replicas have no leader"
          description: "Their partitions cannot be written through this node: too few replicas are connected."
      - alert: MillpondUnderReplicated
        expr: sum by (job, instance) (millpond_partitions_under_replicated) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} partitions lack a replica"
          description: "A replica of each is missing, unresponsive or more than 1,000 entries behind. One more node lost may cost them their majority."
      - alert: MillpondReplicaBroken
        expr: sum by (job, instance) (millpond_replicas_broken) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} replicas are offline"
          description: "Their data is corrupt or inconsistent, and an automatic rebuild needs a majority of other replicas. Search the log for `replica is offline`."
      - alert: MillpondElectionsFrequent
        expr: sum by (job, instance) (increase(millpond_elections_total[10m])) > 3 * sum by (job, instance) (millpond_replicas) + 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: frequent leader elections"
          description: "{{ $value }} elections in ten minutes, more than three for each replica: heartbeats are arriving late."
      - alert: MillpondSnapshotsFail
        expr: sum by (job, instance) (increase(millpond_snapshots_failed_total[15m])) > 3
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: snapshot transfers are failing"
          description: "A replica that needs a snapshot does not get it, and stays behind until it does."
  - name: millpond-nodes
    rules:
      - alert: MillpondNodeDown
        expr: up{job=~".*millpond.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: no answer to Prometheus"
          description: "The process is gone, or its HTTP port cannot be reached."
      - alert: MillpondNodeNotHeard
        expr: min by (job, instance, peer) (millpond_peer_heard) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}"
          description: "Node {{ $labels.peer }} is down, or the network between the two is."
      - alert: MillpondNoQuorum
        expr: >-
          2 * count by (job, instance) (min by (job, instance, peer) (millpond_peer_heard) == 0)
          >= count by (job, instance) (min by (job, instance, peer) (millpond_peer_heard)) + 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of its cluster"
          description: "Partitions and the catalog cannot make progress on this node."
      - alert: MillpondNodeNotReady
        expr: min by (job, instance) (millpond_ready) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "`curl http://{{ $labels.instance }}/readyz` says why."
      - alert: MillpondNodeLearning
        expr: max by (job, instance) (millpond_learning) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is catching up on metadata"
          description: "It rejects clients: it cannot reach a majority of the catalog's replicas, or was removed from the cluster."
      - alert: MillpondReleasesMixed
        expr: count by (job) (count by (job, version) (millpond_build)) > 1
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the nodes run {{ $value }} different releases"
          description: "An upgrade has stopped halfway. `millpond cluster upgrade status` lists the nodes."
      - alert: MillpondUpgradeNotFinalized
        expr: min by (job) (millpond_cluster_version_max) > max by (job) (millpond_cluster_version)
        for: 7d
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the upgrade to cluster version {{ $value }} is not finalized"
          description: "All nodes have run the new release for a week. The next release will not start before `millpond cluster upgrade finalize`."
      - alert: MillpondClockUncertain
        expr: max by (job, instance) (millpond_clock_uncertain) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has suspended time-based retention"
          description: "No majority of the nodes has answered since it started, or it is a single node that was down for more than an hour."
      - alert: MillpondClockWrong
        expr: max by (job, instance) (millpond_clock_error_milliseconds) > 60000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of the other nodes by {{ $value | humanize }} ms"
          description: "Retention goes by the median of all clocks. Check time synchronisation."
      - alert: MillpondPeerQueueFills
        expr: sum by (job, instance, peer) (millpond_peer_queue_bytes) > 16e6
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize1024 }}B queued for node {{ $labels.peer }}"
          description: "The peer or its link is slower than the write rate. Messages are dropped beyond 32 MiB per log directory."
  - name: millpond-disks
    rules:
      - alert: MillpondDiskNearlyFull
        expr: min by (job, instance) (millpond_disk_free_bytes / (millpond_disk_bytes > 0)) < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the disk is left"
          description: "At the reserve (`--disk-reserve`) appends are refused."
      - alert: MillpondDiskFull
        expr: max by (job, instance) (millpond_disk_full) == 1
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses appends: the disk is full"
          description: "Appends resume automatically once space is free."
      - alert: MillpondDataDamaged
        expr: sum by (job, instance) (millpond_partitions_damaged) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} partitions have damaged data"
          description: "No other replica has repaired it. `millpond cluster health` names the partitions and the files."
      - alert: MillpondDamageFound
        expr: sum by (job, instance) (increase(millpond_damage_found_total[1h]) + increase(millpond_store_rebuilds_total[1h])) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found damage on its disk"
          description: "It is repaired unless MillpondDataDamaged fires as well, but the disk may be failing."
      - alert: MillpondProjectionFailing
        expr: sum by (job) (increase(millpond_projection_failures_total[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A projection of {{ $labels.job }} keeps failing"
          description: "Its results fall behind. `millpond projection list` shows the reason."
  - name: millpond-regions
    rules:
      - alert: MillpondRegionLost
        expr: max by (job, peer_region) (millpond_region_lost) == 1
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: the region {{ $labels.peer_region }} is lost"
          description: "Its homes have moved. Its unreplicated writes become conflicts when it returns."
      - alert: MillpondRegionIsolated
        expr: min by (job, instance) (millpond_region_lease) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no contact with a majority of the regions"
          description: "It refuses writes to the topics whose home is its region."
      - alert: MillpondRegionUnreachable
        expr: min by (job, instance, peer_region) (millpond_region_reachable) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not reach the region {{ $labels.peer_region }}"
          description: "Check the link, the addresses of the region and the certificates."
      - alert: MillpondRegionLagging
        expr: max by (job, peer_region) (millpond_region_lag_milliseconds) > 30000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The region {{ $labels.peer_region }} lags behind {{ $labels.job }} by {{ $value | humanize }} ms"
          description: "A failover now would leave that much of the writes behind."
      - alert: MillpondRegionStalled
        expr: sum by (job) (millpond_region_stalled) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} cannot copy {{ $value }} partitions from other regions"
          description: "Its readers miss their writes. `millpond region status` shows the reason."
      - alert: MillpondRegionConflicts
        expr: sum by (job) (increase(millpond_region_conflicts_total[15m])) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has recorded {{ $value | humanize }} conflicts"
          description: "Acknowledged writes have lost. See `millpond region conflicts list`."
  - name: millpond-backups
    rules:
      - alert: MillpondBackupOld
        expr: time() - max by (job) (millpond_backup_restorable_timestamp_seconds) > 300
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.job }} is more than five minutes old"
          description: "Later writes cannot be restored. `millpond backup status` shows the reason."
      - alert: MillpondBackupFailing
        expr: max by (job) (millpond_backup_failing) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} cannot write to the repository of its backup"
          description: "Writes go on, and the logs keep what is not uploaded while their disks have room."
      - alert: MillpondMigrationFailing
        expr: max by (job) (millpond_migrations_failing) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A migration of {{ $labels.job }} has stopped"
          description: "The source may delete changes that the migration has not read."
      - alert: MillpondMigrationBehind
        expr: max by (job) (millpond_migration_lag_seconds) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A migration of {{ $labels.job }} is more than five minutes behind"
          description: "It cannot cut over until it has caught up."
      - alert: MillpondBackupGap
        expr: max by (job) (millpond_backup_gaps) > min by (job) (min_over_time(millpond_backup_gaps[1h]))
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "The backup of {{ $labels.job }} has a new gap"
          description: "A partition lost records before they were uploaded. See `millpond backup status`."
      - alert: MillpondBackupDrillFailed
        expr: max by (job) (millpond_backup_drill_failed) == 1
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "The last drill of the backup of {{ $labels.job }} has failed"
          description: "A restore may fail too. Run `millpond backup verify`."
      - alert: MillpondRestoreNotFinished
        expr: max by (job) (millpond_restore_paused_topics) > 0
        for: 24h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has restored topics in which nothing expires"
          description: "Their projections wait too. Run `millpond restore finish`."
      - alert: MillpondBalancerRefuses
        expr: max by (job) (millpond_balancer_refusals) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The balancer of {{ $labels.job }} cannot solve a problem"
          description: "A core is overloaded, or a replica cannot be replaced. See `millpond cluster balance plan`."
      - alert: MillpondHandoversUndone
        expr: sum by (job) (increase(millpond_handovers_undone_total[1h])) > 10
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "Splits or merges in {{ $labels.job }} keep failing"
          description: "Nothing is lost. See `millpond cluster balance plan` and `millpond collection shards`."
      - alert: MillpondNodesMissing
        expr: max by (job) (millpond_nodes_wanted) > max by (job) (millpond_nodes)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has fewer nodes than it wants"
          description: "Its load or its disks need more. See `millpond cluster scale status`."
