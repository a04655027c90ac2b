# Unit tests for `promtool test rules`. Each test defines input series and the alerts that they must raise.
rule_files: [alerts.yml]
evaluation_interval: 5s
tests:
  - name: a healthy cluster raises no alerts
    interval: 5s
    input_series:
      - { series: 'up{job="matriarch",instance="a:8008"}', values: '1x200' }
      - { series: 'matriarch_raft_leader{scope="c",name="n1",instance="a:8008"}', values: '1x200' }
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
      - { series: 'matriarch_raft_leader{scope="c",name="n1",instance="a:8008"}', values: '1x3 0x100' }
      - { series: 'matriarch_raft_leader{scope="c",name="n2",instance="a:8008"}', values: '0x103' }
    alert_rule_test:
      - eval_time: 2m
        alertname: MatriarchNoLeader
        exp_alerts:
          - exp_labels: { severity: page, code: no-leader, grade: down, scope: c }
            exp_annotations:
              summary: c has no Raft leader
              description: "The cluster state cannot change, and primaries stop when their leases expire."
              next: "start the voters that are down, or repair their network or disks"
              runbook: matriarch runbook lost-majority
              page: http://a:8008/ui/
  - name: the Raft leader and the primary change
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
          - exp_labels: { severity: ticket, code: primary-changed, grade: note, scope: c, group: "1" }
            exp_annotations:
              summary: c (group 1) has a new primary
              description: "A switchover, a failover or a restart took place. 'matriarch history' shows which."
              next: "find the cause: matriarch history (with Citus, add --group 1)"
              runbook: matriarch runbook after-failover
              page: /ui/group/1
  - name: a running standby is not streaming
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
          - exp_labels: { severity: page, code: not-streaming, grade: risk, scope: c, name: n3 }
            exp_annotations:
              summary: "Standby n3 is not streaming"
              description: "The standby is running but is not receiving WAL."
              next: "matriarch explain n3"
              runbook: matriarch runbook node-does-not-stream
              page: /ui/
  - name: a lease is short at one scrape, and another lease has just started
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
          - exp_labels: { severity: page, code: lease-late, grade: risk, scope: c, name: n1 }
            exp_annotations:
              summary: "The lease of primary n1 is being renewed late"
              description: "In the last minute, more than half of the lease TTL passed without a renewal.
                The primary is stopped if its lease expires."
              next: "on n1 and on each voter: matriarch doctor"
              runbook: matriarch runbook slow-disk
              page: /ui/
      - { eval_time: 6m, alertname: MatriarchLeaseShort, exp_alerts: [] }
  - name: archiving fails, and a group has no recent backup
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
          - exp_labels: { severity: ticket, code: backup-failed, grade: note, scope: c, name: n1, group: "0" }
            exp_annotations:
              summary: The last backup of c failed
              description: "The backup is retried after 15 minutes. 'matriarch backup list' shows why it failed."
              next: "fix the cause, then: matriarch backup create (with Citus, add --group 0)"
              runbook: matriarch runbook no-backup
              page: /ui/group/0
      - eval_time: 20m
        alertname: MatriarchRestoreTestFailed
        exp_alerts:
          - exp_labels: { severity: ticket, code: restore-test-failed, grade: note, scope: c, name: n1, group: "1" }
            exp_annotations:
              summary: The last restore test of c (group 1) failed
              description: "The backups may not be restorable.
                'matriarch backup list' shows why the test failed."
              next: "matriarch backup verify (with Citus, add --group 1)"
              runbook: matriarch runbook no-backup
              page: /ui/group/1
      - { eval_time: 15m, alertname: MatriarchArchiveBehind, exp_alerts: [] }
      - eval_time: 17m
        alertname: MatriarchArchiveBehind
        exp_alerts:
          - exp_labels: { severity: page, code: archive-failing, grade: risk, scope: c, name: n1 }
            exp_annotations:
              summary: n1 has archived no WAL for 6m 0s
              description: Backups do not cover the newer commits, and WAL fills the disks of all members.
              next: "repair the archive before pg_wal fills the disk"
              runbook: matriarch runbook archive-behind
              page: /ui/
      - { eval_time: 20m, alertname: MatriarchArchiveBehind, exp_alerts: [] }
      - { eval_time: 59m, alertname: MatriarchBackupTooOld, exp_alerts: [] }
      - eval_time: 61m
        alertname: MatriarchBackupTooOld
        exp_alerts:
          - exp_labels: { severity: ticket, code: no-backup, grade: note, scope: c, name: n1, group: "1" }
            exp_annotations:
              summary: "c (group 1) has no backup from the last 36 hours"
              description: "A restore would have more WAL to replay and take longer. See 'matriarch backup list'."
              next: "matriarch backup create (with Citus, add --group 1)"
              runbook: matriarch runbook no-backup
              page: /ui/group/1
  - name: a segment is deleted and restored, and a group has never had a backup
    interval: 5m
    input_series:
      - { series: 'matriarch_group_archive_missing_segments{scope="c",name="n1",group="0"}', values: '0 1 0' }
      - { series: 'matriarch_group_backup_age_seconds{scope="c",name="n1",group="0"}', values: '60x13' }
      - { series: 'matriarch_group_backup_age_seconds{scope="c",name="n1",group="1"}',
          values: 'Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf' }
    alert_rule_test:
      - eval_time: 6m
        alertname: MatriarchArchiveGap
        exp_alerts:
          - exp_labels: { severity: page, code: archive-gap, grade: risk, scope: c, name: n1, group: "0" }
            exp_annotations:
              summary: WAL of c is missing from the archive
              description: "A restore cannot replay WAL past the gap.
                'matriarch backup list' shows the missing segments."
              next: "copy the missing WAL into the archive, or: matriarch backup create --full
                (with Citus, add --group 0)"
              runbook: matriarch runbook no-backup
              page: /ui/group/0
      - { eval_time: 11m, alertname: MatriarchArchiveGap, exp_alerts: [] }
      - { eval_time: 59m, alertname: MatriarchNoBackup, exp_alerts: [] }
      - { eval_time: 61m, alertname: MatriarchBackupTooOld, exp_alerts: [] }
      - eval_time: 61m
        alertname: MatriarchNoBackup
        exp_alerts:
          - exp_labels: { severity: ticket, code: no-backup, grade: note, scope: c, name: n1, group: "1" }
            exp_annotations:
              summary: c (group 1) has no usable backup
              description: "No backup was ever taken, or WAL is missing since the last backup.
                See 'matriarch backup list'."
              next: "matriarch backup create (with Citus, add --group 1)"
              runbook: matriarch runbook no-backup
              page: /ui/group/1
  - name: links lead to the group's page on the Raft leader
    interval: 1m
    input_series:
      - { series: 'matriarch_raft_leader{scope="c",name="n1",instance="a:8008"}', values: '0x30' }
      - { series: 'matriarch_raft_leader{scope="c",name="n2",instance="b:8008"}', values: '1x30' }
      - { series: 'matriarch_member_silent_seconds{scope="c",name="n2",instance="b:8008",member="n1",group="1"}',
          values: '0x30' }
      - { series: 'matriarch_member_silent_seconds{scope="c",name="n2",instance="b:8008",member="n3",group="2"}',
          values: '0+60x30' }
      - { series: 'matriarch_problem{scope="c",name="n2",instance="b:8008",code="node-unhealthy",grade="risk",
            member="n1",group="1"}', values: '1x30' }
      - { series: 'matriarch_problem{scope="c",name="n2",instance="b:8008",code="unfenced",grade="risk"}',
          values: '0x30' }
      - { series: 'patroni_postgres_running{scope="c",name="n1",instance="a:8008"}', values: '0x30' }
      - { series: 'matriarch_raft_term{scope="c",name="n3",instance="d:8008"}', values: '4 stale' }
      - { series: 'up{job="matriarch",instance="d:8008"}', values: '1 0x30' }
    alert_rule_test:
      - { eval_time: 20m, alertname: MatriarchUnfenced, exp_alerts: [] }
      - eval_time: 20m
        alertname: MatriarchNodeUnhealthy
        exp_alerts:
          - exp_labels: { severity: page, code: node-unhealthy, grade: risk, scope: "c", member: "n1", group: "1" }
            exp_annotations:
              summary: n1 is unhealthy
              description: "PostgreSQL or its disk is not working on this node."
              next: "repair the host: matriarch status n1"
              runbook: matriarch runbook unhealthy-host
              page: http://b:8008/ui/group/1
      - eval_time: 20m
        alertname: MatriarchServerDown
        exp_alerts:
          - exp_labels: { severity: page, code: not-streaming, grade: risk, scope: "c", name: "n1", instance: "a:8008" }
            exp_annotations:
              summary: "PostgreSQL is not running on n1"
              description: "The agent is responding, but PostgreSQL is stopped or refuses connections."
              next: "matriarch explain n1"
              runbook: matriarch runbook node-does-not-stream
              page: http://b:8008/ui/group/1
      - eval_time: 20m
        alertname: MatriarchNodeDown
        exp_alerts:
          - exp_labels: { severity: page, code: node-silent, grade: risk, job: "matriarch", instance: "d:8008" }
            exp_annotations:
              summary: "d:8008 is not responding"
              description: "The node's HTTP port has not responded for a minute. The host,
                the agent or the network is down."
              next: "on d:8008: systemctl status matriarch"
              runbook: matriarch runbook node-down
              page: http://b:8008/ui/group/2
  - name: problems that put data at risk start and end
    interval: 1m
    input_series:
      - { series: 'matriarch_raft_leader{scope="c",name="n2",instance="b:8008"}', values: '1x20' }
      - { series: 'matriarch_problem{scope="c",code="slot-unsafe",group="1"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="repository-unusable",group="1"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="checksum-errors",group="1",member="n1"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="superseded"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="proxy-exposes-trust",group="1",member="n1"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="proxy-bypasses-rule",group="1",member="n1"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="access-rule-invalid",group="1",member="n1"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="false-standby",group="1",member="n1"}', values: '1x10 0x10' }
      - { series: 'matriarch_problem{scope="c",code="sync-overridden",group="1",member="n1"}', values: '1x10 0x10' }
    alert_rule_test:
      - { eval_time: 30s, alertname: MatriarchRepositoryUnusable, exp_alerts: [] }
      - { eval_time: 30s, alertname: MatriarchSuperseded, exp_alerts: [] }
      - { eval_time: 30s, alertname: MatriarchSyncOverridden, exp_alerts: [] }
      - eval_time: 30s
        alertname: MatriarchSlotUnsafe
        exp_alerts:
          - exp_labels: { severity: page, code: slot-unsafe, grade: risk, scope: c, group: "1" }
            exp_annotations:
              summary: "A logical replication slot of c (group 1) is unsafe"
              description: "The slot is lost, or its consumer may have skipped changes after a failover.
                'matriarch slots list' shows the slot."
              next: "resynchronize the consumer: matriarch runbook unsafe-slot"
              runbook: matriarch runbook unsafe-slot
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchSlotUnsafe, exp_alerts: [] }
      - eval_time: 6m
        alertname: MatriarchRepositoryUnusable
        exp_alerts:
          - exp_labels: { severity: page, code: repository-unusable, grade: risk, scope: c, group: "1" }
            exp_annotations:
              summary: "A backup repository of c (group 1) cannot be used"
              description: "No backup in that repository can be restored. 'matriarch backup list' shows why."
              next: "repair the mount or the configuration, then: matriarch backup verify (with Citus, add --group 1)"
              runbook: matriarch runbook archive-behind
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchRepositoryUnusable, exp_alerts: [] }
      - eval_time: 30s
        alertname: MatriarchChecksumErrors
        exp_alerts:
          - exp_labels: { severity: page, code: checksum-errors, grade: risk, scope: c, group: "1", member: n1 }
            exp_annotations:
              summary: "A backup of c (group 1) found pages with wrong checksums"
              description: "Data is damaged on the node from which the backup was taken.
                'matriarch status' lists the files."
              next: "switch over from n1, then: matriarch backup create --full (with Citus, add --group 1)"
              runbook: matriarch runbook no-backup
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchChecksumErrors, exp_alerts: [] }
      - eval_time: 6m
        alertname: MatriarchSuperseded
        exp_alerts:
          - exp_labels: { severity: page, code: superseded, grade: down, scope: c }
            exp_annotations:
              summary: "Nodes of c belong to a cluster that a recovery has replaced"
              description: "These nodes do not run PostgreSQL until they have joined again."
              next: "join the node to the new cluster with the command in: matriarch status"
              runbook: matriarch runbook lost-majority
              page: http://b:8008/ui/
      - { eval_time: 12m, alertname: MatriarchSuperseded, exp_alerts: [] }
      - eval_time: 6m
        alertname: MatriarchSyncOverridden
        exp_alerts:
          - exp_labels: { severity: page, code: sync-overridden, grade: risk, scope: c, group: "1", member: n1 }
            exp_annotations:
              summary: "synchronous_standby_names was overridden in c (group 1)"
              description: "Standbys may be missing acknowledged commits, so no failover is possible."
              next: "if this persists: matriarch explain n1"
              runbook: matriarch runbook node-does-not-stream
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchSyncOverridden, exp_alerts: [] }
      - eval_time: 30s
        alertname: MatriarchFalseStandby
        exp_alerts:
          - exp_labels: { severity: page, code: false-standby, grade: risk, scope: c, group: "1", member: n1 }
            exp_annotations:
              summary: "A client has acted as a synchronous standby in c (group 1)"
              description: "Until the primary restarts, commits may wait for no standby, and no failover is possible."
              next: "lock the role out, and if this persists: matriarch restart --node n1"
              runbook: matriarch runbook false-standby
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchFalseStandby, exp_alerts: [] }
      - eval_time: 30s
        alertname: MatriarchProxyExposesTrust
        exp_alerts:
          - exp_labels: { severity: page, code: proxy-exposes-trust, grade: risk, scope: c, group: "1", member: n1 }
            exp_annotations:
              summary: "A proxy exposes a pg_hba.conf trust rule of n1 in c"
              description: "PostgreSQL asks the proxy for no password, so the proxy refuses clients that need one."
              next: "remove or restrict the access rule: matriarch runbook access-rules"
              runbook: matriarch runbook access-rules
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchProxyExposesTrust, exp_alerts: [] }
      - eval_time: 30s
        alertname: MatriarchProxyBypassesRule
        exp_alerts:
          - exp_labels: { severity: page, code: proxy-bypasses-rule, grade: risk, scope: c, group: "1", member: n1 }
            exp_annotations:
              summary: "A proxy bypasses a pg_hba.conf rule of n1 in c"
              description: "The rule selects clients by address, but PostgreSQL sees only the proxy's address."
              next: "upgrade Matriarch on every node: matriarch runbook access-rules"
              runbook: matriarch runbook access-rules
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchProxyBypassesRule, exp_alerts: [] }
      - eval_time: 30s
        alertname: MatriarchAccessRuleInvalid
        exp_alerts:
          - exp_labels: { severity: page, code: access-rule-invalid, grade: risk, scope: c, group: "1", member: n1 }
            exp_annotations:
              summary: "An access rule of n1 in c cannot be loaded"
              description: "Clients that the pg_hba.conf line may match are rejected."
              next: "correct the line or its file: matriarch runbook access-rules"
              runbook: matriarch runbook access-rules
              page: http://b:8008/ui/group/1
      - { eval_time: 12m, alertname: MatriarchAccessRuleInvalid, exp_alerts: [] }
  - name: commits hang, a lock queue forms, and connections run out
    interval: 1m
    input_series:
      - { series: 'matriarch_problem{scope="c",code="commits-hang",group="0",member="n1"}', values: '1x3 0x3' }
      - { series: 'matriarch_problem{scope="c",code="lock-queue",group="0",member="n1"}', values: '1x3 0x3' }
      - { series: 'matriarch_problem{scope="c",code="connections-low",group="0",member="n1"}', values: '1x3 0x3' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{member="n1",alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="MatriarchCommitsHang"}', value: 1 }
          - { labels: '{alertname="MatriarchLockQueue"}', value: 1 }
          - { labels: '{alertname="MatriarchConnectionsLow"}', value: 1 }
      - { expr: 'ALERTS{member="n1"}', eval_time: 5m, exp_samples: [] }
  - name: the CA is reported months before its expiry, and other certificates are not
    interval: 1m
    input_series:
      - series: 'matriarch_certificate_expiry_timestamp_seconds{scope="c",name="n1",certificate="ca"}'
        values: '14695200x130'
      - series: 'matriarch_certificate_expiry_timestamp_seconds{scope="c",name="n1",certificate="node"}'
        values: '14695200x130'
    promql_expr_test:
      - expr: count by (certificate) (ALERTS{alertname="MatriarchCertificateExpires",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{ labels: '{certificate="ca"}', value: 1 }]
