# What `promtool test rules` plays: each series is there for a while, and then who must be alarmed.
rule_files: [alerts.yml]
evaluation_interval: 5s
tests:
  - name: quiet
    interval: 5s
    input_series:
      - { series: 'up{job="matriarch",instance="a:8008"}', values: '1x200' }
      - { series: 'matriarch_raft_leader{scope="c",name="n1"}', values: '1x200' }
      - { series: 'matriarch_group_open{scope="c",name="n1",group="0"}', values: '1x200' }
      - { series: 'matriarch_group_degraded{scope="c",name="n1",group="0"}', values: '0x200' }
      - { series: 'patroni_primary{scope="c",name="n1"}', values: '1x200' }
      - { series: 'matriarch_lease_remaining_seconds{scope="c",name="n1"}', values: '4.5x200' }
    alert_rule_test:
      - { eval_time: 15m, alertname: MatriarchNoLeader, exp_alerts: [] }
      - { eval_time: 15m, alertname: MatriarchNoPrimary, exp_alerts: [] }
      - { eval_time: 15m, alertname: MatriarchLeaseShort, exp_alerts: [] }
  - name: no leader, then no primary
    interval: 5s
    input_series:
      - { series: 'matriarch_raft_leader{scope="c",name="n1"}', values: '1x3 0x100' }
      - { series: 'matriarch_raft_leader{scope="c",name="n2"}', values: '0x103' }
    alert_rule_test:
      - eval_time: 2m
        alertname: MatriarchNoLeader
        exp_alerts:
          - exp_labels: { severity: page, scope: c }
            exp_annotations:
              summary: c has no Raft leader
              description: Nothing can change, and primaries stop at the end of their leases.
              runbook: docs/runbooks/lost-majority.md
  - name: the leader moves, and the primary changes
    interval: 5s
    input_series:
      - { series: 'matriarch_group_open{scope="c",name="n1",group="1"}', values: '1x5 stale' }
      - { series: 'matriarch_group_open{scope="c",name="n2",group="1"}', values: '_x6 0x2 1x100' }
      - { series: 'matriarch_failovers_total{scope="c",name="n1",group="1"}', values: '3x5 4x100' }
      - { series: 'matriarch_failovers_total{scope="c",name="n2",group="1"}', values: '3x5 4x100' }
    alert_rule_test:
      - { eval_time: 3m, alertname: MatriarchNoPrimary, exp_alerts: [] }
      - eval_time: 3m
        alertname: MatriarchPrimaryChanged
        exp_alerts:
          - exp_labels: { severity: ticket, scope: c, group: "1" }
            exp_annotations:
              summary: Group 1 of c has a new primary
              description: "A switchover, a failover or a restart: the history says which."
              runbook: docs/runbooks/after-failover.md
  - name: a standby that runs and does not stream
    interval: 5s
    input_series:
      - { series: 'patroni_replica{scope="c",name="n3"}', values: '1x100' }
      - { series: 'patroni_postgres_streaming{scope="c",name="n3"}', values: '0x100' }
      - { series: 'patroni_replica{scope="c",name="n4"}', values: '1x100' }
      - { series: 'patroni_postgres_streaming{scope="c",name="n4"}', values: '0x100' }
      - { series: 'patroni_postgres_in_archive_recovery{scope="c",name="n4"}', values: '1x100' }
    alert_rule_test:
      - eval_time: 4m
        alertname: MatriarchNotStreaming
        exp_alerts:
          - exp_labels: { severity: ticket, scope: c, name: n3 }
            exp_annotations:
              summary: n3 does not stream
              description: The standby runs, but receives no log from its primary.
              runbook: docs/runbooks/node-does-not-stream.md
  - name: a lease that gets short at one scrape, and one that has just begun
    interval: 5s
    input_series:
      - { series: 'patroni_primary{scope="c",name="n1"}', values: '1x100' }
      - { series: 'matriarch_lease_remaining_seconds{scope="c",name="n1"}', values: '4.5x40 1.4 4.5x60' }
      - { series: 'patroni_primary{scope="c",name="n2"}', values: '0x40 1x60' }
      - { series: 'matriarch_lease_remaining_seconds{scope="c",name="n2"}', values: '0x40 4.5x60' }
    alert_rule_test:
      - { eval_time: 3m, alertname: MatriarchLeaseShort, exp_alerts: [] }
      - eval_time: 3m45s
        alertname: MatriarchLeaseShort
        exp_alerts:
          - exp_labels: { severity: page, scope: c, name: n1 }
            exp_annotations:
              summary: The lease of n1 is renewed late
              description: "In the last minute more than half of it went by without a renewal: at its end the primary is stopped."
              runbook: docs/runbooks/slow-disk.md
      - { eval_time: 6m, alertname: MatriarchLeaseShort, exp_alerts: [] }
  - name: the archive takes nothing, and a group has no backup
    interval: 1m
    input_series:
      - { series: 'patroni_primary{scope="c",name="n1"}', values: '1x200' }
      - { series: 'patroni_primary{scope="c",name="n2"}', values: '0x200' }
      - { series: 'matriarch_archive_oldest_waiting_seconds{scope="c",name="n1"}', values: '0x10 0+60x6 0x100' }
      - { series: 'matriarch_archive_oldest_waiting_seconds{scope="c",name="n2"}', values: '0x10 0+60x6 0x100' }
      - { series: 'matriarch_group_backup_age_seconds{scope="c",name="n1",group="0"}', values: '0x200' }
      - { series: 'matriarch_group_backup_age_seconds{scope="c",name="n1",group="1"}', values: '1e9+0x200' }
      - { series: 'matriarch_group_backup_failed{scope="c",name="n1",group="0"}', values: '0x10 1x190' }
      - { series: 'matriarch_group_restore_test_failed{scope="c",name="n1",group="1"}', values: '0x10 1x190' }
    alert_rule_test:
      - { eval_time: 5m, alertname: MatriarchBackupFailed, exp_alerts: [] }
      - { eval_time: 5m, alertname: MatriarchRestoreTestFailed, exp_alerts: [] }
      - eval_time: 20m
        alertname: MatriarchBackupFailed
        exp_alerts:
          - exp_labels: { severity: ticket, scope: c, name: n1, group: "0" }
            exp_annotations:
              summary: The last backup of group 0 of c failed
              description: "Another one begins a quarter of an hour later. matriarch backup list says why it failed."
              runbook: docs/runbooks/no-backup.md
      - eval_time: 20m
        alertname: MatriarchRestoreTestFailed
        exp_alerts:
          - exp_labels: { severity: ticket, scope: c, name: n1, group: "1" }
            exp_annotations:
              summary: The last restore test of group 1 of c failed
              description: "Its backups may be of no use. matriarch backup list says why it failed."
              runbook: docs/runbooks/no-backup.md
      - { eval_time: 15m, alertname: MatriarchArchiveBehind, exp_alerts: [] }
      - eval_time: 17m
        alertname: MatriarchArchiveBehind
        exp_alerts:
          - exp_labels: { severity: page, scope: c, name: n1 }
            exp_annotations:
              summary: The archive has not taken the log of n1 for 6m 0s
              description: "What was written since cannot be restored from backups, and the log fills the disks of all members."
              runbook: docs/runbooks/archive-behind.md
      - { eval_time: 20m, alertname: MatriarchArchiveBehind, exp_alerts: [] }
      - { eval_time: 59m, alertname: MatriarchBackupTooOld, exp_alerts: [] }
      - eval_time: 61m
        alertname: MatriarchBackupTooOld
        exp_alerts:
          - exp_labels: { severity: ticket, scope: c, name: n1, group: "1" }
            exp_annotations:
              summary: Group 1 of c has no backup of the last 36 hours
              description: "A restore would take long. See matriarch backup list."
              runbook: docs/runbooks/no-backup.md
  - name: a segment is deleted and put back, and a group has never had a backup
    interval: 5m
    input_series:
      - { series: 'matriarch_group_archive_missing_segments{scope="c",name="n1",group="0"}', values: '0 1 0' }
      - { series: 'matriarch_group_backup_age_seconds{scope="c",name="n1",group="0"}', values: '60x13' }
      - { series: 'matriarch_group_backup_age_seconds{scope="c",name="n1",group="1"}', values: 'Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf' }
    alert_rule_test:
      - eval_time: 6m
        alertname: MatriarchArchiveGap
        exp_alerts:
          - exp_labels: { severity: page, scope: c, name: n1, group: "0" }
            exp_annotations:
              summary: WAL of group 0 of c is missing from the archive
              description: "No restore gets past the gap. matriarch backup list names the segments."
              runbook: docs/runbooks/no-backup.md
      - { eval_time: 11m, alertname: MatriarchArchiveGap, exp_alerts: [] }
      - { eval_time: 59m, alertname: MatriarchNoBackup, exp_alerts: [] }
      - { eval_time: 61m, alertname: MatriarchBackupTooOld, exp_alerts: [] }
      - eval_time: 61m
        alertname: MatriarchNoBackup
        exp_alerts:
          - exp_labels: { severity: ticket, scope: c, name: n1, group: "1" }
            exp_annotations:
              summary: Group 1 of c has no usable backup
              description: "There has never been one, or WAL is missing since the last. See matriarch backup list."
              runbook: docs/runbooks/no-backup.md
