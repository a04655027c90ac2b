-- This query lists what the session's database needs from a host. Its columns are the kind, the name, the recorded
-- version, a collation's OID, and the object that has the need.
WITH db AS (
  SELECT d.*, to_jsonb(d) j FROM pg_database d WHERE datname = current_database()),
used AS MATERIALIZED (
  SELECT c.* FROM pg_collation c, db
  WHERE CASE
    WHEN collprovider NOT IN ('c', 'i') OR collcollate IN ('C', 'POSIX') THEN false
    -- PostgreSQL records no dependency on a built-in collation, such as "unicode".
    WHEN c.oid < 12000 THEN EXISTS (SELECT FROM pg_index WHERE c.oid = ANY (indcollation))
      OR EXISTS (SELECT FROM pg_partitioned_table WHERE c.oid = ANY (partcollation))
    -- PostgreSQL 14 records no version for a database, but has one for the collation that initdb made of its locale.
    WHEN NOT j ? 'datcollversion' AND collprovider = 'c' AND collname = collcollate
      AND lower(replace(collcollate, '-', '')) = lower(replace(datcollate, '-', '')) THEN true
    ELSE (SELECT true FROM pg_depend WHERE (refclassid, refobjid) = (c.tableoid, c.oid) LIMIT 1) END),
unversioned (object) AS (
  SELECT 'default locale' FROM db WHERE datcollate ILIKE 'C.UTF%8' AND coalesce(j ->> 'datlocprovider', 'c') = 'c'
  UNION
  SELECT 'collation ' || collname FROM used WHERE collcollate ILIKE 'C.UTF%8' AND collprovider = 'c')
SELECT CASE collprovider WHEN 'c' THEN 'locale' ELSE 'ICU locale' END,
  coalesce(j ->> 'colllocale', j ->> 'colliculocale', collcollate::text), coalesce(collversion, ''), oid,
  'collation ' || collname
FROM used, to_jsonb(used) j
UNION
SELECT 'locale', name, CASE WHEN name = datcollate AND j ->> 'datlocprovider' = 'c'
  THEN coalesce(j ->> 'datcollversion', '') ELSE '' END, 0, 'default locale'
FROM db, unnest(ARRAY[datcollate::text, datctype::text]) name WHERE name NOT IN ('C', 'POSIX')
UNION
SELECT 'ICU locale', coalesce(j ->> 'datlocale', j ->> 'daticulocale'), coalesce(j ->> 'datcollversion', ''), 0,
  'default locale'
FROM db WHERE j ->> 'datlocprovider' = 'i'
UNION
SELECT kind, 'C.UTF-8', '', 0, object FROM unversioned, unnest(ARRAY['sort order', 'index order']) kind
UNION
SELECT 'extension', extname::text, extversion, 0, 'extension ' || extname FROM pg_extension e
WHERE oid >= 16384 AND (SELECT true FROM pg_depend JOIN pg_proc p ON (p.tableoid, p.oid) = (classid, objid)
  WHERE (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e') AND probin <> '' LIMIT 1)
UNION
SELECT 'library', probin, '', 0, coalesce((
  SELECT 'extension ' || extname FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
  WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e')), 'function ' || proname)
FROM (SELECT DISTINCT ON (probin) tableoid, oid, proname, probin FROM pg_proc
  WHERE oid >= 16384 AND probin <> '' ORDER BY probin, oid) p
UNION
SELECT 'library', plugin::text, '', 0, 'output plugin of a slot' FROM pg_replication_slots
WHERE database = current_database() AND NOT temporary AND plugin <> 'pgoutput'
UNION
-- file_fdw cannot write, and the servers of Citus' wrappers are the cluster's own nodes.
SELECT 'foreign server', fdwname::text, '', 0, 'server ' || min(srvname::text)
FROM pg_foreign_server JOIN pg_foreign_data_wrapper w ON w.oid = srvfdw
WHERE fdwname <> 'file_fdw' AND NOT starts_with(fdwname, 'citus_') GROUP BY fdwname
UNION
-- All databases share the next two catalogs, so only one lists them.
SELECT 'publisher', 'any', '', 0, 'subscription ' || min(subname::text) FROM pg_subscription
WHERE current_database() = 'postgres' AND subenabled AND subname !~ '^citus_shard_(move|split)_subscription_'
HAVING count(*) > 0
UNION
SELECT 'library', btrim(name, ' "'), '', 0, split_part(setting, '=', 1)
FROM pg_db_role_setting, unnest(setconfig) setting, string_to_table(substring(setting FROM '=(.*)'), ',') name
WHERE current_database() = 'postgres' AND starts_with(setting, 'session_preload_libraries=') AND btrim(name, ' "') <> ''
UNION
SELECT 'text search file', m[2] || CASE m[1] WHEN 'afffile' THEN '.affix' WHEN 'stopwords' THEN '.stop'
  WHEN 'synonyms' THEN '.syn' WHEN 'rules' THEN '.rules'
  ELSE CASE tmplname WHEN 'thesaurus' THEN '.ths' ELSE '.dict' END END, '', 0, 'dictionary ' || dictname
FROM pg_ts_dict d JOIN pg_ts_template t ON t.oid = dicttemplate,
  regexp_matches(dictinitoption, '(?:^|, )(dictfile|afffile|stopwords|synonyms|rules) = ''([a-z0-9_]+)''', 'g') m
WHERE d.oid >= 16384
  AND tmplname IN ('simple', 'snowball', 'ispell', 'synonym', 'thesaurus', 'unaccent', 'xsyn_template')
ORDER BY 1, 2, 3, 4, 5
