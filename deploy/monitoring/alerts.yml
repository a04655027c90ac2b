# Alerts of Matriarch for Prometheus. The job that scrapes the nodes' /metrics is called "matriarch". README.md tells how to use this file.
# Code, grade, next step and runbook are those that 'matriarch status' shows. The grades down and risk page; a note makes a ticket.
# The links lead to the Raft leader, since the node that an alert is about may be down.
groups:
  - name: matriarch
    rules:
      - alert: MatriarchNodeDown
        expr: 'up{job="matriarch"} == 0'
        for: 1m
        labels: { severity: page, code: node-silent, grade: risk }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its HTTP port has not answered for a minute. The host, the agent or the network is down."
          next: "on {{ $labels.instance }}: systemctl status matriarch"
          runbook: matriarch runbook node-down
          page: '{{ with printf `matriarch_member_silent_seconds and on (scope, member) label_replace(last_over_time(matriarch_raft_term{instance=%q}[1d]), "member", "$1", "name", "(.*)")` $labels.instance | query }}http://{{ first . | label "instance" }}/ui/{{ with first . | label "group" }}group/{{ . }}{{ end }}{{ else }}/ui/{{ end }}'
      - alert: MatriarchNodeSilent
        expr: matriarch_member_silent_seconds > 10
        for: 10s
        labels: { severity: page, code: node-silent, grade: risk }
        annotations:
          summary: "{{ $labels.member }} is silent"
          description: "Its keepalives do not reach the Raft leader."
          next: "on {{ $labels.member }}: systemctl status matriarch"
          runbook: matriarch runbook node-down
          page: &group_page '{{ with printf "topk(1, matriarch_raft_leader{scope=%q})" $labels.scope | query }}http://{{ first . | label "instance" }}{{ end }}/ui/{{ with $labels.group }}group/{{ . }}{{ end }}'
      - alert: MatriarchNoLeader
        expr: sum by (scope) (matriarch_raft_leader) == 0
        for: 15s
        labels: { severity: page, code: no-leader, grade: down }
        annotations:
          summary: "{{ $labels.scope }} has no Raft leader"
          description: "Nothing can change, and primaries stop at the end of their leases."
          next: "start the voters that are down, or repair the network between them"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchNoPrimary
        expr: matriarch_group_open == 0
        for: 30s
        labels: { severity: page, code: no-primary, grade: down }
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} takes no writes"
          description: "It has no primary, or its primary has not opened yet."
          next: "if this persists: matriarch explain --group {{ $labels.group }}"
          runbook: matriarch runbook no-primary
          page: *group_page
      - alert: MatriarchCommitsWait
        expr: matriarch_group_waiting == 1
        for: 15s
        labels: { severity: page, code: commits-wait, grade: down }
        annotations:
          summary: "Commits of group {{ $labels.group }} wait for a standby"
          description: "The group is strict, and too few of its standbys stream."
          next: "bring a standby back, or: matriarch config set --group {{ $labels.group }} strict=false"
          runbook: matriarch runbook commits-wait
          page: *group_page
      - alert: MatriarchPrimaryChanged
        expr: max by (scope, group) (increase(matriarch_failovers_total[10m])) > 0
        labels: { severity: ticket, code: primary-changed, grade: note }
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} has a new primary"
          description: "A switchover, a failover or a restart: the history says which."
          next: "find the cause: matriarch history --group {{ $labels.group }}"
          runbook: matriarch runbook after-failover
          page: *group_page
      - alert: MatriarchPrimaryFlaps
        expr: max by (scope, group, member) (matriarch_problem{code="primary-flaps"}) == 1
        labels: { severity: page, code: primary-flaps, grade: risk }
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} loses its primary again and again"
          description: "It did so more than four times in the last hour."
          next: "find the cause: matriarch history --group {{ $labels.group }}"
          runbook: matriarch runbook after-failover
          page: *group_page
      - alert: MatriarchSlotUnsafe
        expr: max by (scope, group, member) (matriarch_problem{code="slot-unsafe"}) == 1
        labels: { severity: page, code: slot-unsafe, grade: risk }
        annotations:
          summary: "A logical slot of group {{ $labels.group }} of {{ $labels.scope }} is unsafe"
          description: "Its consumer may have skipped changes after a failover. matriarch slots list names the slot."
          next: "resynchronize the consumer: matriarch runbook unsafe-slot"
          runbook: matriarch runbook unsafe-slot
          page: *group_page
      - alert: MatriarchDegraded
        expr: matriarch_group_degraded == 1
        for: 1m
        labels: { severity: page, code: degraded, grade: risk }
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} is degraded"
          description: "Commits wait for fewer standbys than they should: the loss of the primary's disk may lose them."
          next: "bring the standbys back: matriarch list --group {{ $labels.group }}"
          runbook: matriarch runbook node-does-not-stream
          page: *group_page
      - alert: MatriarchNotStreaming
        expr: patroni_replica == 1 and on (scope, name) patroni_postgres_streaming == 0 unless on (scope, name) patroni_postgres_in_archive_recovery == 1
        for: 2m
        labels: { severity: page, code: not-streaming, grade: risk }
        annotations:
          summary: "{{ $labels.name }} does not stream"
          description: "The standby runs, but receives no WAL."
          next: "matriarch explain {{ $labels.name }}"
          runbook: matriarch runbook node-does-not-stream
          page: &node_page '{{ with printf "matriarch_member_silent_seconds{scope=%q,member=%q}" $labels.scope $labels.name | query }}http://{{ first . | label "instance" }}/ui/{{ with first . | label "group" }}group/{{ . }}{{ end }}{{ else }}{{ with $labels.instance }}http://{{ . }}{{ end }}/ui/{{ end }}'
      - alert: MatriarchServerDown
        expr: patroni_postgres_running == 0
        for: 2m
        labels: { severity: page, code: not-streaming, grade: risk }
        annotations:
          summary: "PostgreSQL does not run on {{ $labels.name }}"
          description: "The agent answers, but its server is stopped or refuses connections."
          next: "matriarch explain {{ $labels.name }}"
          runbook: matriarch runbook node-does-not-stream
          page: *node_page
      - alert: MatriarchLag
        expr: matriarch_member_lag_bytes > 268435456
        for: 5m
        labels: { severity: ticket, code: standby-lags, grade: note }
        annotations:
          summary: "{{ $labels.member }} is {{ $value | humanize1024 }}B behind"
          description: "If the other standbys fail, commits wait for it or exist only on the primary."
          next: "on {{ $labels.member }}: matriarch doctor"
          runbook: matriarch runbook standby-lags
          page: *group_page
      - alert: MatriarchSlowTick
        expr: matriarch_raft_slowest_tick_seconds > 1
        for: 1m
        labels: { severity: page, code: slow-raft, grade: risk }
        annotations:
          summary: "Raft commits take {{ $value | humanizeDuration }}"
          description: "When they take as long as a lease, every primary stops."
          next: "on each voter: matriarch doctor"
          runbook: matriarch runbook slow-disk
          page: *group_page
      - alert: MatriarchLeaseShort
        expr: patroni_primary == 1 and on (scope, name) min_over_time((matriarch_lease_remaining_seconds > 0)[1m:5s]) < 0.45 * max_over_time(matriarch_lease_remaining_seconds[1m])
        labels: { severity: page, code: lease-late, grade: risk }
        annotations:
          summary: "The lease of {{ $labels.name }} is renewed late"
          description: "In the last minute more than half of it went by without a renewal: at its end the primary is stopped."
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
      - alert: MatriarchCertificateExpires
        expr: matriarch_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: ticket, code: certificate-expires, grade: note }
        annotations:
          summary: "The certificate {{ $labels.certificate }} of {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
          description: "When it expires, the other nodes refuse it."
          next: "matriarch certificates show"
          runbook: matriarch runbook certificate-expires
          page: *node_page
      - alert: MatriarchPaused
        expr: matriarch_group_paused == 1
        for: 1h
        labels: { severity: ticket, code: paused, grade: note }
        annotations:
          summary: "automatic_failover of group {{ $labels.group }} of {{ $labels.scope }} has been off for an hour"
          description: "If the primary fails, Matriarch promotes no other member."
          next: "matriarch config set --group {{ $labels.group }} automatic_failover=true"
          runbook: matriarch runbook paused
          page: *group_page
      - alert: MatriarchMaintenanceForgotten
        expr: matriarch_group_maintenance_until_timestamp_seconds > 0 and matriarch_group_maintenance_until_timestamp_seconds < time()
        for: 1m
        labels: { severity: ticket, code: maintenance-overdue, grade: note }
        annotations:
          summary: "The maintenance of group {{ $labels.group }} of {{ $labels.scope }} should have ended"
          description: "Matriarch leaves PostgreSQL alone and does not fail over."
          next: "if the work is done: matriarch maintenance end --group {{ $labels.group }}"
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
          summary: "WAL of group {{ $labels.group }} of {{ $labels.scope }} is missing from the archive"
          description: "No restore gets past the gap. matriarch backup list names the segments."
          next: "copy the missing WAL into the archive, or: matriarch backup create --group {{ $labels.group }} --full"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchRepositoryUnusable
        expr: max by (scope, group, member) (matriarch_problem{code="repository-unusable"}) == 1
        for: 5m
        labels: { severity: page, code: repository-unusable, grade: risk }
        annotations:
          summary: "A backup repository of group {{ $labels.group }} of {{ $labels.scope }} cannot be used"
          description: "No backup in that repository can be restored. matriarch backup list shows why."
          next: "repair the mount or the configuration, then: matriarch backup verify --group {{ $labels.group }}"
          runbook: matriarch runbook archive-behind
          page: *group_page
      - alert: MatriarchChecksumErrors
        expr: max by (scope, group, member) (matriarch_problem{code="checksum-errors"}) == 1
        labels: { severity: page, code: checksum-errors, grade: risk }
        annotations:
          summary: "A backup of group {{ $labels.group }} of {{ $labels.scope }} found pages with wrong checksums"
          description: "The data of the node that made the backup is damaged. matriarch status names the files."
          next: "switch over from {{ $labels.member }}, then: matriarch backup create --group {{ $labels.group }} --full"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchNoBackup
        expr: matriarch_group_backup_age_seconds == +Inf
        for: 1h
        labels: { severity: ticket, code: no-backup, grade: note }
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} has no usable backup"
          description: "There has never been one, or WAL is missing since the last. See matriarch backup list."
          next: "matriarch backup create --group {{ $labels.group }}"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchBackupTooOld
        expr: matriarch_group_backup_age_seconds > 36 * 3600 < +Inf
        for: 1h
        labels: { severity: ticket, code: no-backup, grade: note }
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.scope }} has no backup of the last 36 hours"
          description: "A restore would take long. See matriarch backup list."
          next: "matriarch backup create --group {{ $labels.group }}"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchBackupFailed
        expr: matriarch_group_backup_failed == 1
        labels: { severity: ticket, code: backup-failed, grade: note }
        annotations:
          summary: "The last backup of group {{ $labels.group }} of {{ $labels.scope }} failed"
          description: "Another one begins a quarter of an hour later. matriarch backup list says why it failed."
          next: "fix the cause, then: matriarch backup create --group {{ $labels.group }}"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchRestoreTestFailed
        expr: matriarch_group_restore_test_failed == 1
        labels: { severity: ticket, code: restore-test-failed, grade: note }
        annotations:
          summary: "The last restore test of group {{ $labels.group }} of {{ $labels.scope }} failed"
          description: "Its backups may be of no use. matriarch backup list says why it failed."
          next: "matriarch backup verify --group {{ $labels.group }}"
          runbook: matriarch runbook no-backup
          page: *group_page
      - alert: MatriarchSetAside
        expr: matriarch_former_data_directories > 0
        for: 1d
        labels: { severity: ticket, code: set-aside, grade: note }
        annotations:
          summary: "{{ $labels.name }} has set data aside"
          description: "It takes disk space, and may hold commits that the group does not have."
          next: "inspect the data, then delete it: matriarch status {{ $labels.name }}"
          runbook: matriarch runbook set-aside
          page: *node_page
      - alert: MatriarchWeakFence
        expr: matriarch_fence_weak == 1
        for: 1d
        labels: { severity: ticket, code: weak-fence, grade: note }
        annotations:
          summary: "{{ $labels.name }} has a weak fence"
          description: "Matriarch did not start its PostgreSQL."
          next: "matriarch restart --node {{ $labels.name }}"
          runbook: matriarch runbook weak-fence
          page: *node_page
      - alert: MatriarchRestartPending
        expr: patroni_pending_restart == 1
        for: 1d
        labels: { severity: ticket, code: restart-pending, grade: note }
        annotations:
          summary: "{{ $labels.name }} needs a restart of PostgreSQL"
          description: "A changed setting is not in force."
          next: "matriarch restart --group G --pending"
          runbook: matriarch runbook restart-pending
          page: *node_page
      - alert: MatriarchClientsWait
        expr: matriarch_proxy_waiting > 0
        for: 30s
        labels: { severity: page, code: no-primary, grade: down }
        annotations:
          summary: "{{ $value }} clients wait at the proxy of {{ $labels.name }}"
          description: "No server with the role that they need is open."
          next: "if this persists: matriarch explain --group G"
          runbook: matriarch runbook no-primary
          page: *node_page
      - alert: MatriarchPrimarySilent
        expr: max by (scope, group, member) (matriarch_problem{code="primary-silent"}) == 1
        for: 10s
        labels: { severity: page, code: primary-silent, grade: down }
        annotations:
          summary: "{{ $labels.member }} is silent, and it is the primary of group {{ $labels.group }} of {{ $labels.scope }}"
          description: "The group may take no writes."
          next: "check the host of {{ $labels.member }}"
          runbook: matriarch runbook node-down
          page: *group_page
      - alert: MatriarchPrimaryUnhealthy
        expr: max by (scope, group, member) (matriarch_problem{code="primary-unhealthy"}) == 1
        for: 15s
        labels: { severity: page, code: primary-unhealthy, grade: down }
        annotations:
          summary: "{{ $labels.member }} is unhealthy, and it is the primary of group {{ $labels.group }} of {{ $labels.scope }}"
          description: "The group may take no writes, and no standby has taken over."
          next: "repair the host: matriarch status {{ $labels.member }}"
          runbook: matriarch runbook unhealthy-host
          page: *group_page
      - alert: MatriarchNodeUnhealthy
        expr: max by (scope, group, member) (matriarch_problem{code="node-unhealthy"}) == 1
        for: 1m
        labels: { severity: page, code: node-unhealthy, grade: risk }
        annotations:
          summary: "{{ $labels.member }} is unhealthy"
          description: "PostgreSQL or its disk does not work."
          next: "repair the host: matriarch status {{ $labels.member }}"
          runbook: matriarch runbook unhealthy-host
          page: *group_page
      - alert: MatriarchPrimaryStopped
        expr: max by (scope, group, member) (matriarch_problem{code="primary-stopped"}) == 1
        for: 5m
        labels: { severity: page, code: primary-stopped, grade: down }
        annotations:
          summary: "PostgreSQL is stopped on {{ $labels.member }}, the primary of group {{ $labels.group }} of {{ $labels.scope }}"
          description: "The group is under maintenance, so Matriarch does not start it."
          next: "start PostgreSQL, or: matriarch maintenance end --group {{ $labels.group }}"
          runbook: matriarch runbook maintenance
          page: *group_page
      - alert: MatriarchTwoPrimaries
        expr: max by (scope, group, member) (matriarch_problem{code="two-primaries"}) == 1
        for: 10s
        labels: { severity: page, code: two-primaries, grade: down }
        annotations:
          summary: "{{ $labels.member }} was made writable by hand, beside the primary of group {{ $labels.group }} of {{ $labels.scope }}"
          description: "The writes of one of them will be lost."
          next: "stop one server, and name the other: matriarch maintenance end --group {{ $labels.group }} --primary NODE"
          runbook: matriarch runbook maintenance
          page: *group_page
      - alert: MatriarchUnfenced
        expr: max by (scope, group, member) (matriarch_problem{code="unfenced"}) == 1
        for: 10s
        labels: { severity: page, code: unfenced, grade: risk }
        annotations:
          summary: "The former primary may still run on {{ $labels.member }}"
          description: "It may take writes that will be lost."
          next: "start matriarch on {{ $labels.member }}, or stop PostgreSQL there"
          runbook: matriarch runbook weak-fence
          page: *group_page
      - alert: MatriarchArbiterLeads
        expr: max by (scope, group, member) (matriarch_problem{code="arbiter-leads"}) == 1
        for: 1m
        labels: { severity: page, code: arbiter-leads, grade: risk }
        annotations:
          summary: "The arbiter {{ $labels.member }} is the Raft leader"
          description: "No group can elect a primary."
          next: "start the voters that have a database"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchSuperseded
        expr: max by (scope, group, member) (matriarch_problem{code="superseded"}) == 1
        for: 1m
        labels: { severity: page, code: superseded, grade: down }
        annotations:
          summary: "Nodes of {{ $labels.scope }} belong to a cluster that a recovery has replaced"
          description: "They run no PostgreSQL until they have joined again."
          next: "join the node to the new cluster with the command in: matriarch status"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchSyncUnknown
        expr: max by (scope, group, member) (matriarch_problem{code="sync-unknown"}) == 1
        for: 5m
        labels: { severity: page, code: sync-unknown, grade: risk }
        annotations:
          summary: "The synchronous set of group {{ $labels.group }} of {{ $labels.scope }} is unknown"
          description: "A failover would need every member."
          next: "if this persists: matriarch explain --group {{ $labels.group }}"
          runbook: matriarch runbook lost-majority
          page: *group_page
      - alert: MatriarchSyncOverridden
        expr: max by (scope, group, member) (matriarch_problem{code="sync-overridden"}) == 1
        for: 1m
        labels: { severity: page, code: sync-overridden, grade: risk }
        annotations:
          summary: "synchronous_standby_names was overridden in group {{ $labels.group }} of {{ $labels.scope }}"
          description: "Standbys may be missing acknowledged commits, so the group cannot fail over."
          next: "if this persists: matriarch explain {{ $labels.member }}"
          runbook: matriarch runbook node-does-not-stream
          page: *group_page
      - alert: MatriarchDurabilityDiffers
        expr: max by (scope, group, member) (matriarch_trouble{code="durability-differs"}) == 1
        for: 30m
        labels: { severity: page, code: durability-differs, grade: risk }
        annotations:
          summary: "{{ $labels.member }} has other archiving or durability parameters than its primary"
          description: "After a failover, WAL may go to another archive, or commits may be less durable."
          next: "make these parameters equal in both configuration files"
          runbook: matriarch runbook settings
          page: *group_page
      - alert: MatriarchProxyExposesTrust
        expr: max by (scope, group, member) (matriarch_problem{code="proxy-exposes-trust"}) == 1
        labels: { severity: page, code: proxy-exposes-trust, grade: risk }
        annotations:
          summary: "A proxy exposes a trust line of {{ $labels.member }} in {{ $labels.scope }}"
          description: "Every client of the proxy can log in without a password."
          next: "remove or restrict the access rule: matriarch runbook access-rules"
          runbook: matriarch runbook access-rules
          page: *group_page
      - alert: MatriarchAccessRuleInvalid
        expr: max by (scope, group, member) (matriarch_problem{code="access-rule-invalid"}) == 1
        labels: { severity: page, code: access-rule-invalid, grade: risk }
        annotations:
          summary: "An access rule of {{ $labels.member }} in {{ $labels.scope }} does not load"
          description: "The clients that the line may match are rejected."
          next: "correct the line or its file: matriarch runbook access-rules"
          runbook: matriarch runbook access-rules
          page: *group_page
      - alert: MatriarchSyncChanging
        expr: max by (scope, group, member) (matriarch_problem{code="sync-changing"}) == 1
        for: 5m
        labels: { severity: page, code: sync-changing, grade: risk }
        annotations:
          summary: "The synchronous set of group {{ $labels.group }} of {{ $labels.scope }} has been changing for five minutes"
          description: "A failover would need the members of both sets."
          next: "if this persists: matriarch explain {{ $labels.member }}"
          runbook: matriarch runbook node-does-not-stream
          page: *group_page
      - alert: MatriarchNotSynchronous
        expr: max by (scope, group, member) (matriarch_problem{code="not-synchronous"}) == 1
        for: 30m
        labels: { severity: page, code: not-synchronous, grade: risk }
        annotations:
          summary: "{{ $labels.member }} streams but is not synchronous"
          description: "It has not caught up in 30 minutes."
          next: "if this persists: matriarch status {{ $labels.member }}"
          runbook: matriarch runbook standby-lags
          page: *group_page
      - alert: MatriarchNoRestorePoint
        expr: max by (scope, group, member) (matriarch_problem{code="no-restore-point"}) == 1
        for: 5m
        labels: { severity: ticket, code: no-restore-point, grade: note }
        annotations:
          summary: "{{ $labels.scope }} gets no restore points"
          description: "Commits since the last point cannot be restored."
          next: "fix the cause, then: matriarch backup point NAME"
          runbook: matriarch runbook no-restore-point
          page: *group_page
      - alert: MatriarchReadOnly
        expr: max by (scope, group, member) (matriarch_problem{code="read-only"}) == 1
        for: 30s
        labels: { severity: page, code: read-only, grade: down }
        annotations:
          summary: "The primary {{ $labels.member }} is read-only"
          description: "default_transaction_read_only is on, so clients find no server that takes writes."
          next: "reset default_transaction_read_only with the command in: matriarch status"
          runbook: matriarch runbook settings
          page: *group_page
