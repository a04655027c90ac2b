# Prometheus alerting rules for Matriarch. The job that scrapes the nodes' /metrics must be named "matriarch". See
# README.md for how to use this file.
# The code, grade, next step and runbook of each alert match those in 'matriarch status'. The grades "down" and "risk"
# have the severity "page", and the grade "note" has the severity "ticket".
# Metrics do not show whether a cluster uses Citus, so a summary names only worker groups, and never group 0.
# The links point to the Raft leader, because the affected node may be down.
groups:
  - name: matriarch
    rules:
      - alert: MatriarchNodeDown
        expr: 'up{job="matriarch"} == 0'
        for: 1m
        labels: { severity: page, code: node-silent, grade: risk }
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "The node's HTTP port has not responded for a minute. The host,
            the agent or the network is down."
          next: "on {{ $labels.instance }}: systemctl status matriarch"
          runbook: matriarch runbook node-down
          page: '{{ with printf `matriarch_member_silent_seconds and on (scope, member)
            label_replace(last_over_time(matriarch_raft_term{instance=%q}[1d]), "member", "$1", "name", "(.*)")`
            $labels.instance | query }}http://{{ first . | label "instance" }}/ui/{{ with
            first . | label "group" }}group/{{ . }}{{ end }}{{ else }}/ui/{{ end }}'
      - alert: MatriarchNodeSilent
        expr: matriarch_member_silent_seconds > 10
        for: 10s
        labels: { severity: page, code: node-silent, grade: risk }
        annotations:
          summary: "Node {{ $labels.member }} is not sending keepalives"
          description: "The Raft leader has received no keepalive from the node for more than 10 seconds."
          next: "on {{ $labels.member }}: systemctl status matriarch"
          runbook: matriarch runbook node-down
          page: &group_page '{{ with printf "topk(1, matriarch_raft_leader{scope=%q})" $labels.scope
            | query }}http://{{ first . | label "instance" }}{{ end }}/ui/{{ with
            $labels.group }}group/{{ . }}{{ end }}'
      - alert: MatriarchNoLeader
        expr: sum by (scope) (matriarch_raft_leader) == 0
        for: 15s
        labels: { severity: page, code: no-leader, grade: down }
        annotations:
          summary: "{{ $labels.scope }} has no Raft leader"
          description: "The cluster state cannot change, and primaries stop when their leases expire."
          next: "start the voters that are down, or repair their network or disks"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchNoPrimary
        expr: matriarch_group_open == 0
        for: 30s
        labels: { severity: page, code: no-primary, grade: down }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} is not accepting writes"
          description: "There is no primary, or the primary is not accepting clients yet."
          next: "if this persists: matriarch explain
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook no-primary
          page: *group_page
      - alert: MatriarchCommitsWait
        expr: matriarch_group_waiting == 1
        for: 15s
        labels: { severity: page, code: commits-wait, grade: down }
        annotations:
          summary: "Commits in {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} are waiting for a synchronous standby"
          description: "Too few standbys are streaming, and the primary must not commit without them."
          next: "bring a standby back, or: matriarch config set strict=false
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook commits-wait
          page: *group_page
      - alert: MatriarchPrimaryChanged
        expr: max by (scope, group) (increase(matriarch_failovers_total[10m])) > 0
        labels: { severity: ticket, code: primary-changed, grade: note }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} has a new primary"
          description: "A switchover, a failover or a restart took place. 'matriarch history' shows which."
          next: "find the cause: matriarch history
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook after-failover
          page: *group_page
      - alert: MatriarchPrimaryFlaps
        expr: max by (scope, group, member) (matriarch_problem{code="primary-flaps"}) == 1
        labels: { severity: page, code: primary-flaps, grade: risk }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} repeatedly loses its primary"
          description: "The primary was lost more than four times in the last hour."
          next: "find the cause: matriarch history
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook after-failover
          page: *group_page
      - alert: MatriarchSlotUnsafe
        expr: max by (scope, group, member) (matriarch_problem{code="slot-unsafe"}) == 1
        labels: { severity: page, code: slot-unsafe, grade: risk }
        annotations:
          summary: "A logical replication slot of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} is unsafe"
          description: "The slot is lost, or its consumer may have skipped changes after a failover.
            'matriarch slots list' shows the slot."
          next: "resynchronize the consumer: matriarch runbook unsafe-slot"
          runbook: matriarch runbook unsafe-slot
          page: *group_page
      - alert: MatriarchSlotRetainsWAL
        expr: max by (scope, group, member) (matriarch_problem{code="slot-retains-wal"}) == 1
        for: 5m
        labels: { severity: page, code: slot-retains-wal, grade: risk }
        annotations:
          summary: "An unused replication slot on {{ $labels.member }} retains too much"
          description: "The slot may fill the disk, be lost, or hold back VACUUM. 'matriarch status' names it."
          next: "start the standby or the program that needs the slot: matriarch runbook slot-retains-wal"
          runbook: matriarch runbook slot-retains-wal
          page: *group_page
      - alert: MatriarchOldTransactionIDs
        expr: max by (scope, group, member) (matriarch_problem{code="old-transaction-ids"}) == 1
        for: 1h
        labels: { severity: ticket, code: old-transaction-ids, grade: note }
        annotations:
          summary: "{{ $labels.member }} is falling behind in freezing old rows"
          description: "A database is much older than autovacuum should allow. 'matriarch status' names it."
          next: "remove what holds back VACUUM, then run VACUUM: matriarch runbook wraparound"
          runbook: matriarch runbook wraparound
          page: *group_page
      - alert: MatriarchWraparoundNear
        expr: max by (scope, group, member) (matriarch_problem{code="wraparound-near"}) == 1
        labels: { severity: page, code: wraparound-near, grade: risk }
        annotations:
          summary: "{{ $labels.member }} is approaching a wraparound"
          description: "PostgreSQL will refuse writes unless the oldest database is vacuumed."
          next: "remove what holds back VACUUM, then run VACUUM: matriarch runbook wraparound"
          runbook: matriarch runbook wraparound
          page: *group_page
      - alert: MatriarchWraparound
        expr: max by (scope, group, member) (matriarch_problem{code="wraparound"}) == 1
        labels: { severity: page, code: wraparound, grade: down }
        annotations:
          summary: "{{ $labels.member }} refuses writes or shared row locks to prevent a wraparound"
          description: "No transaction IDs or multixact IDs are left. A failover does not help."
          next: "remove what holds back VACUUM, then run VACUUM: matriarch runbook wraparound"
          runbook: matriarch runbook wraparound
          page: *group_page
      - alert: MatriarchRaftLog
        expr: max by (scope, group, member) (matriarch_problem{code="raft-log"}) == 1
        for: 1m
        labels: { severity: page, code: raft-log, grade: risk }
        annotations:
          summary: "{{ $labels.member }} cannot keep its Raft log up to date"
          description: "The node acts on an old cluster state, and does not count towards the Raft majority."
          next: "check the disk of raft_dir on {{ $labels.member }}: matriarch doctor"
          runbook: matriarch runbook raft-log
          page: *group_page
      - alert: MatriarchHookFailed
        expr: max by (scope, group, member) (matriarch_problem{code="hook-failed"}) == 1
        labels: { severity: page, code: hook-failed, grade: risk }
        annotations:
          summary: "A hook has failed on {{ $labels.member }}"
          description: "Clients may be unable to reach the primary if the hook moves an address."
          next: "find the hook's error: matriarch logs {{ $labels.member }}"
          runbook: matriarch runbook node-warning
          page: *group_page
      - alert: MatriarchCannotPromote
        expr: max by (scope, group, member) (matriarch_problem{code="cannot-promote"}) == 1
        for: 1m
        labels: { severity: page, code: cannot-promote, grade: risk }
        annotations:
          summary: "{{ $labels.member }} cannot become primary"
          description: "Its required watchdog or its pre_promote hook has failed, so a failover needs another member."
          next: "on {{ $labels.member }}: matriarch doctor"
          runbook: matriarch runbook node-warning
          page: *group_page
      - alert: MatriarchDamagedData
        expr: max by (scope, group, member) (matriarch_problem{code="damaged-data"}) == 1
        for: 1m
        labels: { severity: page, code: damaged-data, grade: risk }
        annotations:
          summary: "{{ $labels.member }} would not be able to restart PostgreSQL"
          description: "The server is running, but its pg_control or PG_VERSION is missing, unreadable or damaged."
          next: "repair the file, or clone {{ $labels.member }} again as a standby:
            matriarch runbook node-does-not-stream"
          runbook: matriarch runbook node-does-not-stream
          page: *group_page
      - alert: MatriarchJobFails
        expr: max by (scope, group, member) (matriarch_problem{code="job-fails"}) == 1
        for: 10m
        labels: { severity: ticket, code: job-fails, grade: note }
        annotations:
          summary: "A background job on {{ $labels.member }} keeps failing"
          description: "'matriarch status' names the job and quotes the error."
          next: "fix the cause of the error: matriarch runbook job-fails"
          runbook: matriarch runbook job-fails
          page: *group_page
      - alert: MatriarchDegraded
        expr: matriarch_group_degraded == 1
        for: 1m
        labels: { severity: page, code: degraded, grade: risk }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} has too few synchronous standbys"
          description: "Commits wait for fewer standbys than configured. If the primary's disk fails,
            commits may be lost."
          next: "bring the standbys back: matriarch list
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook node-does-not-stream
          page: *group_page
      - alert: MatriarchNotStreaming
        expr: patroni_replica == 1 and on (scope, name) patroni_postgres_streaming == 0 unless on (scope,
          name) patroni_postgres_in_archive_recovery == 1
        for: 2m
        labels: { severity: page, code: not-streaming, grade: risk }
        annotations:
          summary: "Standby {{ $labels.name }} is not streaming"
          description: "The standby is running but is not receiving WAL."
          next: "matriarch explain {{ $labels.name }}"
          runbook: matriarch runbook node-does-not-stream
          page: &node_page '{{ with printf "matriarch_member_silent_seconds{scope=%q,member=%q}"
            $labels.scope $labels.name | query }}http://{{ first . | label "instance" }}/ui/{{ with
            first . | label "group" }}group/{{ . }}{{ end }}{{ else }}{{ with
            $labels.instance }}http://{{ . }}{{ end }}/ui/{{ end }}'
      - alert: MatriarchServerDown
        expr: patroni_postgres_running == 0
        for: 2m
        labels: { severity: page, code: not-streaming, grade: risk }
        annotations:
          summary: "PostgreSQL is not running on {{ $labels.name }}"
          description: "The agent is responding, but PostgreSQL is stopped or refuses connections."
          next: "matriarch explain {{ $labels.name }}"
          runbook: matriarch runbook node-does-not-stream
          page: *node_page
      - alert: MatriarchLag
        expr: matriarch_member_lag_bytes > 268435456
        for: 5m
        labels: { severity: ticket, code: standby-lags, grade: note }
        annotations:
          summary: "Standby {{ $labels.member }} lags by {{ $value | humanize1024 }}B of WAL"
          description: "If the other standbys fail, commits will wait for this standby or exist only on the primary."
          next: "on {{ $labels.member }}: matriarch doctor"
          runbook: matriarch runbook standby-lags
          page: *group_page
      - alert: MatriarchSlowDisk
        expr: max by (scope, group, member) (matriarch_problem{code="slow-disk"}) == 1
        for: 2m
        labels: { severity: page, code: slow-disk, grade: risk }
        annotations:
          summary: "{{ $labels.member }} has a slow disk"
          description: "Flushing WAL takes more than half a second. Matriarch replaces no server that makes progress."
          next: "reduce the load on the disk of {{ $labels.member }}, or repair it: matriarch runbook slow-disk"
          runbook: matriarch runbook slow-disk
          page: *group_page
      - alert: MatriarchSlowStandby
        expr: max by (scope, group, member) (matriarch_problem{code="slow-standby"}) == 1
        for: 2m
        labels: { severity: page, code: slow-standby, grade: risk }
        annotations:
          summary: "Standby {{ $labels.member }} slows down commits"
          description: "Commits wait more than a second for the standby. It stays synchronous while it makes progress."
          next: "check the disk and the network of {{ $labels.member }}: matriarch runbook slow-disk"
          runbook: matriarch runbook slow-disk
          page: *group_page
      - alert: MatriarchSlowTick
        expr: matriarch_raft_slowest_tick_seconds > 1
        for: 1m
        labels: { severity: page, code: slow-raft, grade: risk }
        annotations:
          summary: "Raft commits take {{ $value | humanizeDuration }}"
          description: "The voters' disks or links are slow. Primaries keep running, but a failover would take longer."
          next: "on each voter: matriarch doctor"
          runbook: matriarch runbook slow-disk
          page: *group_page
      - alert: MatriarchLeaseShort
        expr: patroni_primary == 1 and on (scope, name) min_over_time((matriarch_lease_remaining_seconds > 0)[1m:5s])
          < 0.45 * max_over_time(matriarch_lease_remaining_seconds[1m])
        labels: { severity: page, code: lease-late, grade: risk }
        annotations:
          summary: "The lease of primary {{ $labels.name }} is being renewed late"
          description: "In the last minute, more than half of the lease TTL passed without a renewal.
            The primary is stopped if its lease expires."
          next: "on {{ $labels.name }} and on each voter: matriarch doctor"
          runbook: matriarch runbook slow-disk
          page: *node_page
      - alert: MatriarchCitusMetadata
        expr: matriarch_citus_metadata_synced == 0
        for: 1m
        labels: { severity: page, code: citus-metadata, grade: risk }
        annotations:
          summary: "The Citus metadata of {{ $labels.scope }} is not in sync"
          description: "Queries may go to a server that is not the primary."
          next: "matriarch citus status"
          runbook: matriarch runbook citus-metadata
          page: *group_page
      - alert: MatriarchCitusVersion
        expr: max by (scope, group, member) (matriarch_problem{code="citus-version"}) == 1
        for: 30s
        labels: { severity: page, code: citus-version, grade: down }
        annotations:
          summary: "Distributed queries fail on {{ $labels.member }}, because its versions of Citus differ"
          description: "The loaded Citus library does not fit the extension or the installed package."
          next: "matriarch upgrade citus"
          runbook: matriarch runbook citus-version
          page: *group_page
      - alert: MatriarchCitusUpgradeUnfinished
        expr: max by (scope, group) (matriarch_problem{code="citus-upgrade"}) == 1
        for: 1h
        labels: { severity: ticket, code: citus-upgrade, grade: note }
        annotations:
          summary: "An upgrade of Citus in {{ $labels.scope }} has been unfinished for an hour"
          description: "The servers have different versions of Citus. Distributed queries may fail after a failover."
          next: "matriarch upgrade citus"
          runbook: matriarch runbook citus-version
          page: *group_page
      - alert: MatriarchCitusJobFails
        expr: max by (scope) (matriarch_problem{code="citus-job-fails"}) == 1
        for: 1m
        labels: { severity: ticket, code: citus-job-fails, grade: note }
        annotations:
          summary: "A rebalance or drain in {{ $labels.scope }} keeps failing"
          description: "A task of a Citus background job has failed repeatedly. 'matriarch status' shows the error."
          next: "correct the cause, or cancel the job and repeat it with --mode block_writes:
            matriarch citus rebalance --stop"
          runbook: matriarch runbook citus-metadata
          page: *group_page
      - alert: MatriarchCertificateExpires
        expr: matriarch_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or matriarch_certificate_expiry_timestamp_seconds{certificate="ca"} - time() < 180 * 86400
        for: 1h
        labels: { severity: ticket, code: certificate-expires, grade: note }
        annotations:
          summary: "The certificate {{ $labels.certificate }} of {{ $labels.name }} expires in
            {{ $value | humanizeDuration }}"
          description: "After the certificate expires, other nodes or clients will reject it."
          next: "matriarch certificates show"
          runbook: matriarch runbook certificate-expires
          page: *node_page
      - alert: MatriarchPaused
        expr: matriarch_group_paused == 1
        for: 1h
        labels: { severity: ticket, code: paused, grade: note }
        annotations:
          summary: "automatic_failover of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} has been off for an hour"
          description: "If the primary fails, Matriarch will not promote a standby."
          next: "matriarch config set automatic_failover=true
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook paused
          page: *group_page
      - alert: MatriarchMaintenanceForgotten
        expr: matriarch_group_maintenance_until_timestamp_seconds > 0
          and matriarch_group_maintenance_until_timestamp_seconds < time()
        for: 1m
        labels: { severity: ticket, code: maintenance-overdue, grade: note }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} is still in maintenance mode
            after the planned end"
          description: "In maintenance mode, Matriarch does not manage PostgreSQL and does not fail over."
          next: "if the work is done: matriarch maintenance end
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook maintenance
          page: *group_page
      - alert: MatriarchArchiveBehind
        expr: matriarch_archive_oldest_waiting_seconds > 300 and on (scope, name) patroni_primary == 1
        labels: { severity: page, code: archive-failing, grade: risk }
        annotations:
          summary: "{{ $labels.name }} has archived no WAL for {{ $value | humanizeDuration }}"
          description: "Backups do not cover the newer commits, and WAL fills the disks of all members."
          next: "repair the archive before pg_wal fills the disk"
          runbook: matriarch runbook archive-behind
          page: *node_page
      - alert: MatriarchArchiveGap
        expr: matriarch_group_archive_missing_segments > 0
        labels: { severity: page, code: archive-gap, grade: risk }
        annotations:
          summary: "WAL of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} is missing from the archive"
          description: "A restore cannot replay WAL past the gap. 'matriarch backup list' shows the missing segments."
          next: "copy the missing WAL into the archive, or: matriarch backup create --full
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchRepositoryUnusable
        expr: max by (scope, group, member) (matriarch_problem{code="repository-unusable"}) == 1
        for: 5m
        labels: { severity: page, code: repository-unusable, grade: risk }
        annotations:
          summary: "A backup repository of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} cannot be used"
          description: "No backup in that repository can be restored. 'matriarch backup list' shows why."
          next: "repair the mount or the configuration, then: matriarch backup verify
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook archive-behind
          page: *group_page
      - alert: MatriarchChecksumErrors
        expr: max by (scope, group, member) (matriarch_problem{code="checksum-errors"}) == 1
        labels: { severity: page, code: checksum-errors, grade: risk }
        annotations:
          summary: "A backup of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} found pages with wrong checksums"
          description: "Data is damaged on the node from which the backup was taken.
            'matriarch status' lists the files."
          next: "switch over from {{ $labels.member }}, then:
            matriarch backup create --full
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchOwnBackupsFail
        expr: max by (scope, group) (matriarch_problem{code="own-backups-fail"}) == 1
        for: 1h
        labels: { severity: page, code: own-backups-fail, grade: risk }
        annotations:
          summary: "Your own pgBackRest jobs cannot back up {{ $labels.scope }}"
          description: "pgBackRest refuses a server whose archiving Matriarch manages.
            'matriarch status' prints the command that continues your stanzas."
          next: "let Matriarch continue your backups, and keep the newest N full ones"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchNoBackup
        expr: matriarch_group_backup_age_seconds == +Inf
        for: 1h
        labels: { severity: ticket, code: no-backup, grade: note }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} has no usable backup"
          description: "No backup was ever taken, or WAL is missing since the last backup. See 'matriarch backup list'."
          next: "matriarch backup create
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchBackupTooOld
        expr: matriarch_group_backup_age_seconds > 36 * 3600 < +Inf
        for: 1h
        labels: { severity: ticket, code: no-backup, grade: note }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} has no backup from the last 36 hours"
          description: "A restore would have more WAL to replay and take longer. See 'matriarch backup list'."
          next: "matriarch backup create
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchBackupFailed
        expr: matriarch_group_backup_failed == 1
        labels: { severity: ticket, code: backup-failed, grade: note }
        annotations:
          summary: "The last backup of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} failed"
          description: "The backup is retried after 15 minutes. 'matriarch backup list' shows why it failed."
          next: "fix the cause, then: matriarch backup create
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchRestoreTestFailed
        expr: matriarch_group_restore_test_failed == 1
        labels: { severity: ticket, code: restore-test-failed, grade: note }
        annotations:
          summary: "The last restore test of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} failed"
          description: "The backups may not be restorable. 'matriarch backup list' shows why the test failed."
          next: "matriarch backup verify
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchSetAside
        expr: matriarch_former_data_directories > 0
        for: 1d
        labels: { severity: ticket, code: set-aside, grade: note }
        annotations:
          summary: "{{ $labels.name }} still stores old data that was set aside instead of deleted"
          description: "The old data uses disk space, and may contain commits that the current primary does not have."
          next: "to inspect and delete the data, see: matriarch runbook set-aside"
          runbook: matriarch runbook set-aside
          page: *node_page
      - alert: MatriarchWeakFence
        expr: matriarch_fence_weak == 1
        for: 1d
        labels: { severity: ticket, code: weak-fence, grade: note }
        annotations:
          summary: "Fencing of PostgreSQL on {{ $labels.name }} is weaker than normal"
          description: "Matriarch did not start this PostgreSQL server.
            Full fencing applies after Matriarch restarts it."
          next: "matriarch restart --node {{ $labels.name }}"
          runbook: matriarch runbook weak-fence
          page: *node_page
      - alert: MatriarchRestartPending
        expr: patroni_pending_restart == 1
        for: 1d
        labels: { severity: ticket, code: restart-pending, grade: note }
        annotations:
          summary: "{{ $labels.name }} needs a restart of PostgreSQL"
          description: "A changed parameter or an installed minor release takes effect only after a restart."
          next: "matriarch restart --pending
            (with Citus, add --group G)"
          runbook: matriarch runbook restart-pending
          page: *node_page
      - alert: MatriarchClientsWait
        expr: matriarch_proxy_waiting > 0
        for: 30s
        labels: { severity: page, code: no-primary, grade: down }
        annotations:
          summary: "Clients waiting at the proxy of {{ $labels.name }}: {{ $value }}"
          description: "No server with the requested role (primary or standby) is accepting connections."
          next: "if this persists: matriarch explain
            (with Citus, add --group G)"
          runbook: matriarch runbook no-primary
          page: *node_page
      - alert: MatriarchPrimarySilent
        expr: max by (scope, group, member) (matriarch_problem{code="primary-silent"}) == 1
        for: 10s
        labels: { severity: page, code: primary-silent, grade: down }
        annotations:
          summary: "{{ $labels.member }}, the primary of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }},
            is not sending keepalives"
          description: "The primary may not be accepting writes."
          next: "check the host of {{ $labels.member }}"
          runbook: matriarch runbook node-down
          page: *group_page
      - alert: MatriarchPrimaryUnhealthy
        expr: max by (scope, group, member) (matriarch_problem{code="primary-unhealthy"}) == 1
        for: 15s
        labels: { severity: page, code: primary-unhealthy, grade: down }
        annotations:
          summary: "{{ $labels.member }}, the primary of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }}, is unhealthy"
          description: "The primary may not be accepting writes, and no standby has been promoted."
          next: "repair the host: matriarch status {{ $labels.member }}"
          runbook: matriarch runbook unhealthy-host
          page: *group_page
      - alert: MatriarchNodeUnhealthy
        expr: max by (scope, group, member) (matriarch_problem{code="node-unhealthy"}) == 1
        for: 1m
        labels: { severity: page, code: node-unhealthy, grade: risk }
        annotations:
          summary: "{{ $labels.member }} is unhealthy"
          description: "PostgreSQL or its disk is not working on this node."
          next: "repair the host: matriarch status {{ $labels.member }}"
          runbook: matriarch runbook unhealthy-host
          page: *group_page
      - alert: MatriarchPrimaryStopped
        expr: max by (scope, group, member) (matriarch_problem{code="primary-stopped"}) == 1
        for: 5m
        labels: { severity: page, code: primary-stopped, grade: down }
        annotations:
          summary: "PostgreSQL is stopped on {{ $labels.member }},
            the primary of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }}"
          description: "Maintenance mode is on, so Matriarch does not start PostgreSQL."
          next: "start PostgreSQL, or: matriarch maintenance end
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook maintenance
          page: *group_page
      - alert: MatriarchForeignData
        expr: max by (scope, group, member) (matriarch_problem{code="foreign-data"}) == 1
        for: 1m
        labels: { severity: page, code: foreign-data, grade: down }
        annotations:
          summary: "{{ $labels.member }}, the primary of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }},
            has the data of a different database cluster"
          description: "Its data directory was replaced in maintenance mode."
          next: "restore the former data directory, or stop PostgreSQL on {{ $labels.member }} and name another member:
            matriarch maintenance end --primary NODE
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook maintenance
          page: *group_page
      - alert: MatriarchTwoPrimaries
        expr: max by (scope, group, member) (matriarch_problem{code="two-primaries"}) == 1
        for: 10s
        labels: { severity: page, code: two-primaries, grade: down }
        annotations:
          summary: "{{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} has two primaries:
            {{ $labels.member }} was
            manually made writable"
          description: "The writes on one of the two servers will be lost."
          next: "stop one server, and name the other:
            matriarch maintenance end --primary NODE
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook maintenance
          page: *group_page
      - alert: MatriarchUnfenced
        expr: max by (scope, group, member) (matriarch_problem{code="unfenced"}) == 1
        for: 10s
        labels: { severity: page, code: unfenced, grade: risk }
        annotations:
          summary: "The former primary may still be running on {{ $labels.member }}"
          description: "The former primary may accept writes that will be lost."
          next: "start matriarch on {{ $labels.member }}, or stop PostgreSQL there"
          runbook: matriarch runbook weak-fence
          page: *group_page
      - alert: MatriarchArbiterLeads
        expr: max by (scope, group, member) (matriarch_problem{code="arbiter-leads"}) == 1
        for: 1m
        labels: { severity: page, code: arbiter-leads, grade: risk }
        annotations:
          summary: "The arbiter {{ $labels.member }} is the Raft leader"
          description: "No primary can be elected while an arbiter is the Raft leader."
          next: "start the voters that have a database"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchTakeoverIncomplete
        expr: max by (scope, group) (matriarch_problem{code="takeover-incomplete"}) == 1
        for: 5m
        labels: { severity: page, code: takeover-incomplete, grade: risk }
        annotations:
          summary: "The takeover from Patroni, or its undo, is incomplete"
          description: "Neither Patroni nor Matriarch may fail over. If 'matriarch status' shows an undo, repeat that."
          next: "unless it is still running, repeat: matriarch takeover begin"
          runbook: matriarch runbook takeover
          page: *group_page
      - alert: MatriarchNotManaging
        expr: max by (scope, group) (matriarch_problem{code="not-managing"}) == 1
        for: 24h
        labels: { severity: page, code: not-managing, grade: risk }
        annotations:
          summary: "Matriarch has been standing by for a day"
          description: "Patroni manages the servers, because the takeover has not begun or was undone."
          next: "when all hosts are prepared: matriarch takeover begin"
          runbook: matriarch runbook takeover
          page: *group_page
      - alert: MatriarchSuperseded
        expr: max by (scope, group, member) (matriarch_problem{code="superseded"}) == 1
        for: 1m
        labels: { severity: page, code: superseded, grade: down }
        annotations:
          summary: "Nodes of {{ $labels.scope }} belong to a cluster that a recovery has replaced"
          description: "These nodes do not run PostgreSQL until they have joined again."
          next: "join the node to the new cluster with the command in: matriarch status"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchSyncUnknown
        expr: max by (scope, group, member) (matriarch_problem{code="sync-unknown"}) == 1
        for: 5m
        labels: { severity: page, code: sync-unknown, grade: risk }
        annotations:
          summary: "The synchronous standbys of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} are unknown"
          description: "A failover would require every member to be reachable."
          next: "if this persists: matriarch explain
            (with Citus, add --group {{ $labels.group }})"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchFalseStandby
        expr: max by (scope, group, member) (matriarch_problem{code="false-standby"}) == 1
        labels: { severity: page, code: false-standby, grade: risk }
        annotations:
          summary: "A client has acted as a synchronous standby in {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }}"
          description: "Until the primary restarts, commits may wait for no standby, and no failover is possible."
          next: "lock the role out, and if this persists: matriarch restart --node {{ $labels.member }}"
          runbook: matriarch runbook false-standby
          page: *group_page
      - alert: MatriarchSyncOverridden
        expr: max by (scope, group, member) (matriarch_problem{code="sync-overridden"}) == 1
        for: 1m
        labels: { severity: page, code: sync-overridden, grade: risk }
        annotations:
          summary: "synchronous_standby_names was overridden in {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }}"
          description: "Standbys may be missing acknowledged commits, so no failover is possible."
          next: "if this persists: matriarch explain {{ $labels.member }}"
          runbook: matriarch runbook node-does-not-stream
          page: *group_page
      - alert: MatriarchDurabilityDiffers
        expr: max by (scope, group, member) (matriarch_problem{code="durability-differs"}) == 1
        for: 30m
        labels: { severity: page, code: durability-differs, grade: risk }
        annotations:
          summary: "{{ $labels.member }} has other archiving or durability parameters than its primary"
          description: "After a failover, WAL may go to another archive, or commits may be less durable."
          next: "make these parameters equal in both configuration files"
          runbook: matriarch runbook settings
          page: *group_page
      - alert: MatriarchIndexOrder
        expr: max by (scope, group, member) (matriarch_problem{code="index-order"}) == 1
        for: 5m
        labels: { severity: page, code: index-order, grade: risk }
        annotations:
          summary: "Indexes on text may be corrupt on {{ $labels.member }}"
          description: "Primaries with different orders of C.UTF-8 have written them, so queries can miss rows."
          next: "run REINDEX, and confirm it: matriarch runbook collation"
          runbook: matriarch runbook collation
          page: *group_page
      - alert: MatriarchProxyExposesTrust
        expr: max by (scope, group, member) (matriarch_problem{code="proxy-exposes-trust"}) == 1
        labels: { severity: page, code: proxy-exposes-trust, grade: risk }
        annotations:
          summary: "A proxy exposes a pg_hba.conf trust rule of {{ $labels.member }} in {{ $labels.scope }}"
          description: "PostgreSQL asks the proxy for no password, so the proxy refuses clients that need one."
          next: "remove or restrict the access rule: matriarch runbook access-rules"
          runbook: matriarch runbook access-rules
          page: *group_page
      - alert: MatriarchProxyBypassesRule
        expr: max by (scope, group, member) (matriarch_problem{code="proxy-bypasses-rule"}) == 1
        labels: { severity: page, code: proxy-bypasses-rule, grade: risk }
        annotations:
          summary: "A proxy bypasses a pg_hba.conf rule of {{ $labels.member }} in {{ $labels.scope }}"
          description: "The rule selects clients by address, but PostgreSQL sees only the proxy's address."
          next: "upgrade Matriarch on every node: matriarch runbook access-rules"
          runbook: matriarch runbook access-rules
          page: *group_page
      - alert: MatriarchAccessRuleInvalid
        expr: max by (scope, group, member) (matriarch_problem{code="access-rule-invalid"}) == 1
        labels: { severity: page, code: access-rule-invalid, grade: risk }
        annotations:
          summary: "An access rule of {{ $labels.member }} in {{ $labels.scope }} cannot be loaded"
          description: "Clients that the pg_hba.conf line may match are rejected."
          next: "correct the line or its file: matriarch runbook access-rules"
          runbook: matriarch runbook access-rules
          page: *group_page
      - alert: MatriarchSyncChanging
        expr: max by (scope, group, member) (matriarch_problem{code="sync-changing"}) == 1
        for: 5m
        labels: { severity: page, code: sync-changing, grade: risk }
        annotations:
          summary: "The synchronous standbys of {{ $labels.scope }}
            {{- if gt $labels.group `0` }} (group {{ $labels.group }}){{ end }} have been changing for
            five minutes"
          description: "A failover would require members of both the old and the new synchronous set."
          next: "if this persists: matriarch explain {{ $labels.member }}"
          runbook: matriarch runbook node-does-not-stream
          page: *group_page
      - alert: MatriarchNotSynchronous
        expr: max by (scope, group, member) (matriarch_problem{code="not-synchronous"}) == 1
        for: 30m
        labels: { severity: page, code: not-synchronous, grade: risk }
        annotations:
          summary: "Standby {{ $labels.member }} is streaming but is not synchronous"
          description: "The standby has not caught up with the primary in 30 minutes."
          next: "if this persists: matriarch status {{ $labels.member }}"
          runbook: matriarch runbook standby-lags
          page: *group_page
      - alert: MatriarchNoRestorePoint
        expr: max by (scope, group, member) (matriarch_problem{code="no-restore-point"}) == 1
        for: 5m
        labels: { severity: ticket, code: no-restore-point, grade: note }
        annotations:
          summary: "No restore points are being created in {{ $labels.scope }}"
          description: "Commits since the last restore point cannot be restored."
          next: "fix the cause, then: matriarch backup point NAME"
          runbook: matriarch runbook no-restore-point
          page: *group_page
      - alert: MatriarchSiteNotReady
        expr: max by (scope, group, member) (matriarch_problem{code="site-not-ready"}) == 1
        for: 5m
        labels: { severity: page, code: site-not-ready, grade: risk }
        annotations:
          summary: "The standby site of {{ $labels.scope }} is not ready"
          description: "A site failover would be refused, or would lose more than usual."
          next: "matriarch site status"
          runbook: matriarch runbook site-not-ready
          page: *group_page
      - alert: MatriarchSiteUnreachable
        expr: max by (scope, group, member) (matriarch_problem{code="site-unreachable"}) == 1
        for: 30s
        labels: { severity: page, code: site-unreachable, grade: down }
        annotations:
          summary: "The standby site of {{ $labels.scope }} cannot reach the active site"
          description: "Either the link is cut, or the active site is down."
          next: "check the other site and the link; only if that site is lost: matriarch site failover"
          runbook: matriarch runbook site-lost
          page: *group_page
      - alert: MatriarchCommitsHang
        expr: max by (scope, group, member) (matriarch_problem{code="commits-hang"}) == 1
        for: 15s
        labels: { severity: page, code: commits-hang, grade: down }
        annotations:
          summary: "Commits on {{ $labels.member }} hang"
          description: "Commits have been waiting for the primary's disk or a synchronous standby for over 10 seconds."
          next: "reduce the load, or repair the slow disk or link: matriarch runbook slow-disk"
          runbook: matriarch runbook slow-disk
          page: *group_page
      - alert: MatriarchLockQueue
        expr: max by (scope, group, member) (matriarch_problem{code="lock-queue"}) == 1
        for: 15s
        labels: { severity: page, code: lock-queue, grade: risk }
        annotations:
          summary: "A transaction on {{ $labels.member }} keeps many sessions waiting"
          description: "At least five statements wait for its locks. 'matriarch status' names its session."
          next: "look at that transaction, and end it: matriarch runbook blocked-sessions"
          runbook: matriarch runbook blocked-sessions
          page: *group_page
      - alert: MatriarchConnectionsLow
        expr: max by (scope, group, member) (matriarch_problem{code="connections-low"}) == 1
        for: 1m
        labels: { severity: ticket, code: connections-low, grade: note }
        annotations:
          summary: "Most connections of {{ $labels.member }} are in use"
          description: "New clients are refused once max_connections is used up."
          next: "find out who uses the connections: matriarch runbook blocked-sessions"
          runbook: matriarch runbook blocked-sessions
          page: *group_page
      - alert: MatriarchClientsFail
        expr: max by (scope, group, member) (matriarch_problem{code="clients-fail"}) == 1
        for: 15s
        labels: { severity: page, code: clients-fail, grade: down }
        annotations:
          summary: "A test client fails on {{ $labels.member }}"
          description: "An ordinary role cannot log in or commit, or with Citus cannot query a worker."
          next: "remove the cause of the error: matriarch runbook clients-fail"
          runbook: matriarch runbook clients-fail
          page: *group_page
      - alert: MatriarchDatabaseFails
        expr: max by (scope, group, member) (matriarch_problem{code="database-fails"}) == 1
        for: 2m
        labels: { severity: ticket, code: database-fails, grade: note }
        annotations:
          summary: "A database fails on {{ $labels.member }}"
          description: "Clients cannot write to one of the managed databases. Other databases work."
          next: "remove the cause of the error: matriarch runbook clients-fail"
          runbook: matriarch runbook clients-fail
          page: *group_page
      - alert: MatriarchCollationDiffers
        expr: max by (scope, group, member) (matriarch_problem{code="collation-differs"}) == 1
        for: 5m
        labels: { severity: ticket, code: collation-differs, grade: note }
        annotations:
          summary: "{{ $labels.member }} may sort text differently"
          description: "Its C library or ICU is not the one that built the indexes, so queries can miss rows there."
          next: "finish or undo the upgrade of the operating system: matriarch runbook collation"
          runbook: matriarch runbook collation
          page: *group_page
      - alert: MatriarchHealthUnknown
        expr: max by (scope, group, member) (matriarch_problem{code="health-unknown"}) == 1
        for: 30s
        labels: { severity: page, code: health-unknown, grade: down }
        annotations:
          summary: "No test client has succeeded on {{ $labels.member }} recently"
          description: "Matriarch has no proof that clients can use this primary."
          next: "if this persists: matriarch status {{ $labels.member }}"
          runbook: matriarch runbook clients-fail
          page: *group_page
      - alert: MatriarchReadOnly
        expr: max by (scope, group, member) (matriarch_problem{code="read-only"}) == 1
        for: 30s
        labels: { severity: page, code: read-only, grade: down }
        annotations:
          summary: "The primary {{ $labels.member }} is read-only"
          description: "default_transaction_read_only is on, so clients find no server that accepts writes."
          next: "reset default_transaction_read_only with the command in: matriarch status"
          runbook: matriarch runbook settings
          page: *group_page
