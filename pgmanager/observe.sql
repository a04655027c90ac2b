-- This query reads no table or view, because any role could block it by queueing for a lock on one.
WITH activity AS MATERIALIZED (
  SELECT pid, application_name, backend_type, wait_event_type, wait_event, xact_start, backend_xid, usesysid,
    client_addr, query_start
  FROM pg_stat_get_activity(NULL)),
-- Programs wait for advisory locks on purpose, as in the election of a job queue's leader.
lock_waiters AS MATERIALIZED (
  SELECT pid, query_start FROM activity WHERE wait_event_type = 'Lock' AND wait_event <> 'advisory')
SELECT
  pg_is_in_recovery(),
  coalesce((pg_last_wal_receive_lsn() - '0/0'::pg_lsn)::int8, 0),
  coalesce((pg_last_wal_replay_lsn() - '0/0'::pg_lsn)::int8, 0),
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE (pg_current_wal_lsn() - '0/0'::pg_lsn)::int8 END,
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE (pg_current_wal_flush_lsn() - '0/0'::pg_lsn)::int8 END,
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE ('x' || pg_walfile_name(pg_current_wal_insert_lsn()))::bit(32)::int8 END,
  i.bytes_per_wal_segment::int8,
  CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END,
  pg_last_xact_replay_timestamp(),
  coalesce(CASE WHEN pg_is_in_recovery() THEN (SELECT wait_event_type || ' ' || wait_event
    FROM activity WHERE backend_type = 'startup' LIMIT 1) END, ''),
  CASE WHEN pg_is_in_recovery() THEN nullif(current_setting('recovery_min_apply_delay'), '0') END,
  c.timeline_id,
  (c.checkpoint_lsn - '0/0'::pg_lsn)::int8,
  coalesce(r.min_recovery_end_timeline, 0),
  s.system_identifier::text,
  pg_postmaster_start_time(),
  current_setting('server_version_num')::int4,
  current_setting('primary_conninfo'),
  current_setting('primary_slot_name'),
  current_setting('synchronous_standby_names'),
  (SELECT json_build_object('pid', w.pid, 'status', w.status, 'timeline', w.received_tli,
     'flushed', coalesce((w.flushed_lsn - '0/0'::pg_lsn)::int8, 0), 'latest', coalesce((w.latest_end_lsn - '0/0'::pg_lsn)::int8, 0),
     'start', coalesce((w.receive_start_lsn - '0/0'::pg_lsn)::int8, 0),
     'age_ns', coalesce((extract(epoch FROM clock_timestamp() - w.last_msg_receipt_time) * 1000000)::int8 * 1000, 0),
     'has_message', w.last_msg_send_time <> w.last_msg_receipt_time, /* Both begin as its start time. */
     'slot', coalesce(w.slot_name, ''))
   FROM pg_stat_get_wal_receiver() w WHERE w.pid IS NOT NULL),
  (SELECT json_agg(json_build_object('pid', p.pid, 'app', a.application_name,
     'state', p.state, 'sync', p.sync_state,
     'flush', coalesce((p.flush_lsn - '0/0'::pg_lsn)::int8, 0),
     'replay', coalesce((p.replay_lsn - '0/0'::pg_lsn)::int8, 0),
     'reply', p.reply_time,
     'role', CASE WHEN p.sync_priority > 0 THEN pg_get_userbyid(a.usesysid) END, 'address', host(a.client_addr),
     'slot', coalesce((SELECT l.slot_name FROM pg_get_replication_slots() l WHERE l.active_pid = p.pid LIMIT 1), ''))
     ORDER BY p.pid)
   FROM pg_stat_get_wal_senders() p JOIN activity a USING (pid)
   WHERE NOT starts_with(a.application_name, 'matriarch')),
  (SELECT json_agg(json_build_object('name', l.slot_name, 'type', l.slot_type,
     'database', coalesce((pg_identify_object_as_address('pg_database'::regclass, l.datoid, 0)).object_names[1], ''),
     'plugin', coalesce(l.plugin, ''), 'active', l.active, 'temporary', l.temporary,
     'failover', coalesce((j ->> 'failover')::bool, false),
     'synced', pg_is_in_recovery() AND coalesce((j ->> 'synced')::bool, false),
     'restart', coalesce((l.restart_lsn - '0/0'::pg_lsn)::int8, 0), 'confirmed', coalesce((l.confirmed_flush_lsn - '0/0'::pg_lsn)::int8, 0),
     'catalog_xmin', coalesce(l.catalog_xmin::text::int8, 0),
     'retained', coalesce((CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - l.restart_lsn)::int8, 0),
     'wal', CASE WHEN j ->> 'invalidation_reason' IS NOT NULL OR (j ->> 'conflicting')::bool THEN 'lost'
       ELSE coalesce(l.wal_status, '') END) ORDER BY l.slot_name)
   FROM pg_get_replication_slots() l, to_jsonb(l) j), -- Some columns exist only in newer versions.
  (SELECT min(x.prepared) FROM pg_prepared_xact() x WHERE x.gid !~ '^citus(_[0-9]+){4}$'),
  coalesce(CASE WHEN NOT pg_is_in_recovery() THEN (SELECT min(concat_ws(' ', extract(epoch FROM xact_start), pid, backend_xid))
    FROM activity WHERE wait_event = 'SyncRep') END, ''),
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE (pg_current_wal_insert_lsn() - '0/0'::pg_lsn)::int8 END,
  EXISTS (SELECT FROM activity WHERE wait_event_type = 'Lock' AND starts_with(application_name, 'matriarch')),
  pg_conf_load_time(),
  current_setting('max_wal_senders')::int4,
  current_setting('max_connections')::int4,
  pg_snapshot_xmax(pg_current_snapshot())::text::int8,
  (SELECT count(*) FROM activity WHERE backend_type = 'client backend'),
  current_setting('max_connections')::int4 - current_setting('superuser_reserved_connections')::int4
    - coalesce(current_setting('reserved_connections', true)::int4, 0),
  (SELECT count(*) FROM lock_waiters),
  -- This is the process whose transaction is 10 s old, and which keeps five statements waiting that are 2 s old.
  -- pg_blocking_pids locks the whole lock table, so it is called only then, and only for the 20 oldest statements.
  CASE WHEN (SELECT count(*) FROM lock_waiters WHERE query_start < now() - interval '2 s') >= 5 THEN (
    WITH RECURSIVE direct AS MATERIALIZED (
      SELECT pid AS waiter, unnest(pg_blocking_pids(pid)) AS blocker
      FROM (SELECT pid FROM lock_waiters ORDER BY query_start LIMIT 20) oldest),
    indirect AS (
      TABLE direct UNION SELECT i.waiter, d.blocker FROM indirect i JOIN direct d ON d.waiter = i.blocker)
    SELECT CASE WHEN backend_type = 'startup' THEN -1 ELSE blocker END FROM indirect LEFT JOIN activity ON pid = blocker
    WHERE blocker NOT IN (SELECT pid FROM lock_waiters) AND coalesce(xact_start < now() - interval '10 s', true)
    GROUP BY blocker, backend_type, xact_start HAVING count(DISTINCT waiter) >= 5
    ORDER BY xact_start, blocker LIMIT 1) END
FROM pg_control_checkpoint() c, pg_control_recovery() r, pg_control_system() s, pg_control_init() i
