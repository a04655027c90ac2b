# Alerts of Matriarch for Prometheus. The job that scrapes the nodes' /metrics is called "matriarch".
# page: somebody must look now. ticket: somebody must look this week. Each names what to read; deploy/monitoring/README.md tells how to use this file.
groups:
  - name: matriarch
    rules:
      - alert: MatriarchNodeDown
        expr: 'up{job="matriarch"} == 0'
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The node's HTTP port has not answered for a minute: the host, the agent or the network."
          runbook: docs/runbooks/node-down.md
      - alert: MatriarchNodeSilent
        expr: matriarch_member_silent_seconds > 10
        for: 10s
        labels:
          severity: page
        annotations:
          summary: "The leader has not heard of {{ $labels.member }} for {{ $value | humanizeDuration }}"
          description: "Its host may answer monitoring, but its keepalives do not reach the leader."
          runbook: docs/runbooks/node-down.md
      - alert: MatriarchNoLeader
        expr: sum by (scope) (matriarch_raft_leader) == 0
        for: 15s
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.scope }} has no Raft leader"
          description: "Nothing can change, and primaries stop at the end of their leases."
          runbook: docs/runbooks/lost-majority.md
      - alert: MatriarchNoPrimary
        expr: matriarch_group_open == 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} has no open primary"
          description: "Clients of the group cannot write."
          runbook: docs/runbooks/no-primary.md
      - alert: MatriarchCommitsWait
        expr: matriarch_group_waiting == 1
        for: 15s
        labels:
          severity: page
        annotations:
          summary: "Commits of group {{ $labels.group }} wait for a standby"
          description: "The group is strict, and too few of its standbys stream."
          runbook: docs/runbooks/commits-wait.md
      - alert: MatriarchPrimaryChanged
        expr: max by (scope, group) (increase(matriarch_failovers_total[10m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} has a new primary"
          description: "A switchover, a failover or a restart: the history says which."
          runbook: docs/runbooks/after-failover.md
      - alert: MatriarchPrimaryFlaps
        expr: max by (scope, group) (increase(matriarch_failovers_total[1h])) > 4
        labels:
          severity: page
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} changes its primary again and again"
          description: "More than four times in an hour: look for the cause before it goes on."
          runbook: docs/runbooks/after-failover.md
      - alert: MatriarchDegraded
        expr: matriarch_group_degraded == 1
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} is degraded"
          description: "Commits wait for fewer standbys than they should: the loss of the primary's disk may lose them."
          runbook: docs/runbooks/node-does-not-stream.md
      - alert: MatriarchNotStreaming
        expr: patroni_replica == 1 and on (scope, name) patroni_postgres_streaming == 0 unless on (scope, name) patroni_postgres_in_archive_recovery == 1
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.name }} does not stream"
          description: "The standby runs, but receives no log from its primary."
          runbook: docs/runbooks/node-does-not-stream.md
      - alert: MatriarchServerDown
        expr: patroni_postgres_running == 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "PostgreSQL of {{ $labels.name }} does not run"
          description: "The agent answers, its server does not run or does not accept connections."
          runbook: docs/runbooks/node-does-not-stream.md
      - alert: MatriarchLag
        expr: matriarch_member_lag_bytes > 268435456
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.member }} is {{ $value | humanize1024 }}B behind"
          description: "A failover to it would wait, or is out of the question."
          runbook: docs/runbooks/standby-lags.md
      - alert: MatriarchSlowTick
        expr: matriarch_raft_slowest_tick_seconds > 1
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "Commits of the control plane take {{ $value | humanizeDuration }}"
          description: "When they take as long as a lease, every primary stops."
          runbook: docs/runbooks/slow-disk.md
      - alert: MatriarchLeaseShort
        expr: patroni_primary == 1 and on (scope, name) min_over_time((matriarch_lease_remaining_seconds > 0)[1m:5s]) < 0.45 * max_over_time(matriarch_lease_remaining_seconds[1m])
        labels:
          severity: page
        annotations:
          summary: "The lease of {{ $labels.name }} is renewed late"
          description: "In the last minute more than half of it went by without a renewal: at its end the primary is stopped."
          runbook: docs/runbooks/slow-disk.md
      - alert: MatriarchCitusMetadata
        expr: matriarch_citus_metadata_right == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "pg_dist_node of {{ $labels.scope }} is not as it should be"
          description: "Queries may go to a server that is not the primary."
          runbook: docs/runbooks/citus-metadata.md
      - alert: MatriarchCertificateExpires
        expr: matriarch_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "The certificate {{ $labels.certificate }} of {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
          description: "It was not renewed in time. After its end the node, or its PostgreSQL, is refused. See matriarch certificates show; renew with matriarch certificates renew, or matriarch ca rotate for ca."
          runbook: docs/runbooks/certificate-expires.md
      - alert: MatriarchPaused
        expr: matriarch_group_paused == 1
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "automatic_failover of group {{ $labels.group }} of {{ $labels.scope }} has been off for an hour"
          description: "No failover happens by itself meanwhile."
          runbook: docs/runbooks/paused.md
      - alert: MatriarchMaintenanceForgotten
        expr: matriarch_group_maintenance_until_timestamp_seconds > 0 and matriarch_group_maintenance_until_timestamp_seconds < time()
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "The maintenance of group {{ $labels.group }} of {{ $labels.scope }} was to be over"
          description: "PostgreSQL is left alone there: nothing fails over by itself. End it with matriarch maintenance end."
          runbook: docs/runbooks/maintenance.md
      - alert: MatriarchArchiveBehind
        expr: matriarch_archive_oldest_waiting_seconds > 300 and on (scope, name) patroni_primary == 1
        labels:
          severity: page
        annotations:
          summary: "The archive has not taken the log of {{ $labels.name }} for {{ $value | humanizeDuration }}"
          description: "What was written since cannot be restored from backups, and the log fills the disks of all members."
          runbook: docs/runbooks/archive-behind.md
      - alert: MatriarchArchiveGap
        expr: matriarch_group_archive_missing_segments > 0
        labels:
          severity: page
        annotations:
          summary: "WAL of group {{ $labels.group }} of {{ $labels.scope }} is missing from the archive"
          description: "No restore gets past the gap. matriarch backup list names the segments."
          runbook: docs/runbooks/no-backup.md
      - alert: MatriarchNoBackup
        expr: matriarch_group_backup_age_seconds == +Inf
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} has no usable backup"
          description: "There has never been one, or WAL is missing since the last. See matriarch backup list."
          runbook: docs/runbooks/no-backup.md
      - alert: MatriarchBackupTooOld
        expr: matriarch_group_backup_age_seconds > 36 * 3600 < +Inf
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} has no backup of the last 36 hours"
          description: "A restore would take long. See matriarch backup list."
          runbook: docs/runbooks/no-backup.md
      - alert: MatriarchBackupFailed
        expr: matriarch_group_backup_failed == 1
        labels:
          severity: ticket
        annotations:
          summary: "The last backup of group {{ $labels.group }} of {{ $labels.scope }} failed"
          description: "Another one begins a quarter of an hour later. matriarch backup list says why it failed."
          runbook: docs/runbooks/no-backup.md
      - alert: MatriarchRestoreTestFailed
        expr: matriarch_group_restore_test_failed == 1
        labels:
          severity: ticket
        annotations:
          summary: "The last restore test of group {{ $labels.group }} of {{ $labels.scope }} failed"
          description: "Its backups may be of no use. matriarch backup list says why it failed."
          runbook: docs/runbooks/no-backup.md
      - alert: MatriarchSetAside
        expr: matriarch_set_aside > 0
        for: 1d
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.name }} keeps {{ $value }} data directories aside"
          description: "They may hold writes that the cluster has not, and they take room."
          runbook: docs/runbooks/set-aside.md
      - alert: MatriarchWeakFence
        expr: matriarch_fence_weak == 1
        for: 1d
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.name }} is fenced weakly"
          description: "An adopted server has not been restarted under the sentinel."
          runbook: docs/runbooks/weak-fence.md
      - alert: MatriarchRestartPending
        expr: patroni_pending_restart == 1
        for: 1d
        labels:
          severity: ticket
        annotations:
          summary: "PostgreSQL of {{ $labels.name }} waits for a restart"
          description: "A changed setting is not in force."
          runbook: docs/runbooks/restart-pending.md
      - alert: MatriarchClientsWait
        expr: matriarch_proxy_waiting > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "{{ $value }} clients wait at the proxy of {{ $labels.name }}"
          description: "No server of the role that they want is open."
          runbook: docs/runbooks/no-primary.md
