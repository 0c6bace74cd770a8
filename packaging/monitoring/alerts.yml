# Prometheus alert rules for Sauh. Give each cluster its own scrape job; its name does not matter.
groups:
  - name: sauh-cluster
    rules:
      - alert: SauhMetricsMissing
        expr: absent(sauh_build_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus reads no Sauh node
          description: Check the nodes' power and network, and the token and CA file of the scrape job.
      - alert: SauhNodeNotScraped
        expr: up == 0 and on (job) last_over_time(sauh_build_info[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot read {{ $labels.instance }}
          description: The alerts on its guests, storages and disks are off. Check the node and its agent.
      - alert: SauhNoQuorum
        expr: sauh_cluster_quorate == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum"
          description: Its HA guests are paused, and it accepts no changes. Run 'sauh cluster status'.
      - alert: SauhNodeOffline
        expr: max by (job, node) (sauh_cluster_node_online) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} is offline
          description: Its guests without HA stay down until it returns. Run 'sauh ha status'.
      - alert: SauhNetworkDown
        expr: sauh_heartbeat_link_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its {{ $labels.network }} network"
          description: Check the cable and the interface, and run 'sauh doctor'.
      - alert: SauhStoreAlmostFull
        expr: >-
          etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
          and on (job, instance) sauh_build_info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The configuration store of {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: A full store accepts no changes. Run 'sauh doctor'.

  - name: sauh-ha
    rules:
      - alert: SauhGuestDown
        expr: max by (job, vmid) (sauh_ha_verdict{verdict="down"})
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: HA guest {{ $labels.vmid }} is down
          description: Run 'sauh ha explain {{ $labels.vmid }}'.
      - alert: SauhGuestUnprotected
        expr: max by (job, vmid) (sauh_ha_verdict{verdict="unprotected"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: HA would not recover guest {{ $labels.vmid }}
          description: Run 'sauh ha check'.
      - alert: SauhNoFailureTolerated
        expr: max by (job) (sauh_ha_tolerated_node_failures) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The next node failure can leave HA guests down
          description: Run 'sauh ha check'.

  - name: sauh-replication
    rules:
      - alert: SauhGuestPausedByReplication
        expr: max by (job, id, vmid) (sauh_replication_paused) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Guest {{ $labels.vmid }} is paused until its replica is in sync
          description: Its job is strict. Run 'sauh replication list'.
      - alert: SauhReplicaOutOfSync
        expr: max by (job, id, vmid) (sauh_replication_in_sync) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The synchronous replica {{ $labels.id }} is not in sync
          description: Run 'sauh replication list'.
      - alert: SauhReplicationFailing
        expr: max by (job, id, vmid) (sauh_replication_failures) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Replication job {{ $labels.id }} fails
          description: Run 'sauh replication list'.
      - alert: SauhReplicationOverdue
        expr: time() - max by (job, id, vmid) (sauh_replication_next_sync_timestamp_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replication job {{ $labels.id }} is more than an hour late
          description: Run 'sauh replication list'.

  - name: sauh-backup
    rules:
      - alert: SauhBackupJobFailed
        expr: max by (job, id) (sauh_backup_job_failed) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Backup job {{ $labels.id }} has failed
          description: Run 'sauh backup job list'.
      # Six hours are for the backup itself, and for the guests before it in the job.
      - alert: SauhGuestBackupTooOld
        expr: >-
          time() - max by (job, vmid) (sauh_guest_backup_timestamp_seconds)
          > max by (job, vmid) (sauh_guest_backup_interval_seconds) + 6 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The newest backup of guest {{ $labels.vmid }} is {{ $value | humanizeDuration }} old
          description: Its job should have created a newer one. Run 'sauh backup job list'.
      # The interval is missing for a moment after an agent's restart, which must not reset the alert.
      - alert: SauhGuestHasNoBackup
        expr: >-
          max by (job, vmid) (last_over_time(sauh_guest_backup_interval_seconds[30m]))
          unless on (job, vmid) sauh_guest_backup_timestamp_seconds
        for: 30h
        labels: {severity: warning}
        annotations:
          summary: Guest {{ $labels.vmid }} is in a backup job, but has no backup
          description: Run the job now with 'sauh backup job run'.

  - name: sauh-storage
    rules:
      - alert: SauhStorageDown
        expr: sauh_storage_up == 0
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach storage {{ $labels.storage }}"
          description: Run 'sauh storage list' on that node.
      - alert: SauhStorageFilling
        expr: sauh_storage_used_bytes / (sauh_storage_size_bytes > 0) > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Storage {{ $labels.storage }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: Free or add space.
      - alert: SauhStorageAlmostFull
        expr: sauh_storage_used_bytes / (sauh_storage_size_bytes > 0) > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Storage {{ $labels.storage }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: Guests with thin disks stop when it is full. Free or add space.
      - alert: SauhRootFileSystemFilling
        expr: sauh_node_root_used_bytes / sauh_node_root_size_bytes > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The root file system of {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: A node with a full disk stops voting. Free space.
      - alert: SauhDiskFailing
        expr: sauh_disk_healthy == 0
        labels: {severity: critical}
        annotations:
          summary: Disk {{ $labels.disk }} of {{ $labels.instance }} fails its SMART self-assessment
          description: Replace the disk with the serial number {{ $labels.serial }}.
      - alert: SauhDiskWornOut
        expr: sauh_disk_endurance_left_ratio < 0.1
        labels: {severity: warning}
        annotations:
          summary: SSD {{ $labels.disk }} of {{ $labels.instance }} has less than 10% of its endurance left
          description: Plan to replace the disk with the serial number {{ $labels.serial }}.
      - alert: SauhZFSPoolUnhealthy
        expr: sauh_zfs_pool_healthy == 0
        labels: {severity: critical}
        annotations:
          summary: ZFS pool {{ $labels.pool }} of {{ $labels.instance }} is degraded or faulted
          description: Run 'zpool status' on that node.
      - alert: SauhCephWarning
        expr: max by (job) (sauh_ceph_health) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Ceph reports a warning
          description: Run 'sauh ceph status'.
      - alert: SauhCephError
        expr: max by (job) (sauh_ceph_health) == 2
        labels: {severity: critical}
        annotations:
          summary: Ceph reports an error
          description: Run 'sauh ceph status'.

  - name: sauh-certificates
    rules:
      # Sauh renews a certificate at the latest when a third of its lifetime is left, which can be only days.
      - alert: SauhCertificateExpiring
        expr: >-
          sauh_certificate_expiry_timestamp_seconds - time()
          < clamp_max((sauh_certificate_expiry_timestamp_seconds - sauh_certificate_start_timestamp_seconds) / 4,
          14 * 86400)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires soon, or has expired
          description: Replace an uploaded certificate. For any other, 'sauh doctor' says why it was not renewed.
