WITH
  -- PostgreSQL ignores a database whose DROP was interrupted.
  databases AS (
    SELECT datname::text AS name, age(datfrozenxid) AS xid_age, mxid_age(datminmxid) AS mxid_age
    FROM pg_database WHERE datconnlimit <> -2),
  -- A snapshot is as old as the oldest open transaction, so that transaction ranks first among equals.
  blockers AS (
    SELECT * FROM (
      SELECT 'prepared' AS kind, gid AS name, age(transaction) AS age, 1 AS rank FROM pg_prepared_xacts
      UNION ALL
      SELECT 'session', pid::text, age(backend_xid), 1 FROM pg_stat_activity
      UNION ALL
      SELECT 'slot', slot_name::text, age(id), 2 FROM pg_replication_slots, unnest(ARRAY[xmin, catalog_xmin]) id
      WHERE id IS NOT NULL
      UNION ALL
      SELECT 'session', pid::text, age(backend_xmin), 3 FROM pg_stat_activity
      WHERE backend_type <> 'autovacuum worker' AND pid <> pg_backend_pid()
        AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)) candidates
    WHERE age >= current_setting('autovacuum_freeze_max_age')::int)
SELECT
  x.name, x.xid_age, current_setting('autovacuum_freeze_max_age')::int,
  m.name, m.mxid_age, current_setting('autovacuum_multixact_freeze_max_age')::int,
  coalesce(b.kind, ''), coalesce(b.name, ''),
  ARRAY(SELECT DISTINCT name FROM blockers WHERE kind = 'slot'),
  pg_size_bytes(current_setting('max_slot_wal_keep_size'))
FROM (SELECT * FROM databases ORDER BY xid_age DESC, name LIMIT 1) x
  CROSS JOIN (SELECT * FROM databases ORDER BY mxid_age DESC, name LIMIT 1) m
  LEFT JOIN (SELECT * FROM blockers ORDER BY age DESC, rank, name LIMIT 1) b ON true
