-- Metadata sync

-- node_commands returns the commands that rebuild pg_dist_node on another node.
CREATE FUNCTION citus_standin.node_commands() RETURNS text LANGUAGE sql AS $$
    SELECT 'DELETE FROM pg_catalog.pg_dist_node; INSERT INTO pg_catalog.pg_dist_node SELECT * FROM json_populate_recordset(NULL::pg_catalog.pg_dist_node, '
        || quote_literal(json_agg(n)) || ');' FROM pg_catalog.pg_dist_node n $$;

-- metadata_nodes lists the other nodes that hold a copy of the metadata.
CREATE FUNCTION citus_standin.metadata_nodes() RETURNS SETOF citus.pg_dist_node LANGUAGE sql AS $$
    SELECT * FROM pg_catalog.pg_dist_node WHERE hasmetadata AND isactive AND noderole = 'primary' AND groupid <> 0 ORDER BY nodeid $$;

CREATE FUNCTION citus_standin.lock_shards(shards bigint[], cooldown int) RETURNS void LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'citus_standin_lock_shards';

CREATE FUNCTION citus_standin.unsynced() RETURNS bool LANGUAGE sql AS $$
    SELECT citus_standin.local_group() = 0
        AND EXISTS (SELECT FROM pg_catalog.pg_dist_node WHERE hasmetadata AND isactive AND NOT metadatasynced AND noderole = 'primary' AND groupid <> 0) $$;

-- pending_work returns the work for this database's background workers: 1 to sync the metadata, 2 to run tasks.
CREATE FUNCTION citus_standin.pending_work() RETURNS bigint LANGUAGE sql AS $$
    SELECT citus_standin.unsynced()::int::bigint
        + CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_dist_background_task WHERE status IN ('blocked', 'runnable', 'running', 'cancelling'))
            THEN 2 ELSE 0 END $$;

-- sync_metadata copies pg_dist_node to each node that is out of sync, and returns whether all nodes are now in sync.
-- Like the Citus daemon, it blocks changes to the rows meanwhile, and yields to a change in progress.
CREATE FUNCTION citus_standin.sync_metadata() RETURNS bool LANGUAGE plpgsql AS $$
DECLARE
    node record;
BEGIN
    IF citus_standin.local_group() <> 0 THEN
        RETURN true;
    END IF;
    BEGIN
        LOCK TABLE pg_catalog.pg_dist_node IN ROW EXCLUSIVE MODE NOWAIT;
    EXCEPTION WHEN lock_not_available THEN
        RETURN false;
    END;
    FOR node IN SELECT * FROM citus_standin.metadata_nodes() WHERE NOT metadatasynced LOOP
        BEGIN
            PERFORM citus_standin.reach(node.nodeid);
            PERFORM citus_standin.run(node.nodeid, citus_standin.node_commands());
            UPDATE pg_catalog.pg_dist_node SET metadatasynced = true WHERE nodeid = node.nodeid;
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'metadata of %:% not synced: %', node.nodename, node.nodeport, SQLERRM;
        END;
    END LOOP;
    RETURN NOT citus_standin.unsynced();
END $$;

-- push copies pg_dist_node to every metadata node immediately, for changes that must be synchronous.
CREATE FUNCTION citus_standin.push() RETURNS void LANGUAGE sql AS $$
    SELECT citus_standin.run(nodeid, citus_standin.node_commands()) FROM citus_standin.metadata_nodes() $$;

-- Node functions

CREATE FUNCTION pg_catalog.citus_version() RETURNS text LANGUAGE sql STABLE STRICT AS $$
    SELECT 'Citus 13.2-standin (Matriarch test stand-in, not Citus) on PostgreSQL ' || current_setting('server_version') $$;

CREATE FUNCTION pg_catalog.citus_is_coordinator() RETURNS bool LANGUAGE sql STRICT AS $$
    SELECT citus_standin.local_group() = 0 AND EXISTS (SELECT FROM pg_catalog.pg_dist_node) $$;

CREATE FUNCTION pg_catalog.citus_coordinator_nodeid() RETURNS int LANGUAGE sql STABLE STRICT AS $$
    SELECT coalesce((SELECT nodeid FROM pg_catalog.pg_dist_node WHERE groupid = 0 AND noderole = 'primary'), -1) $$;

CREATE FUNCTION pg_catalog.citus_nodename_for_nodeid(nodeid int) RETURNS text LANGUAGE sql STABLE STRICT AS
    'SELECT n.nodename FROM pg_catalog.pg_dist_node n WHERE n.nodeid = $1';
CREATE FUNCTION pg_catalog.citus_nodeport_for_nodeid(nodeid int) RETURNS int LANGUAGE sql STABLE STRICT AS
    'SELECT n.nodeport FROM pg_catalog.pg_dist_node n WHERE n.nodeid = $1';

CREATE FUNCTION citus_standin.on_coordinator() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF citus_standin.local_group() <> 0 THEN
        RAISE EXCEPTION 'operation is not allowed on this node' USING HINT = 'Connect to the coordinator and run it again.';
    END IF;
END $$;

-- begin_change starts a change to the set of nodes. The change must run on the coordinator, exclusively, and with all
-- nodes in sync.
CREATE FUNCTION citus_standin.begin_change() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    node record;
BEGIN
    PERFORM citus_standin.on_coordinator();
    LOCK TABLE pg_catalog.pg_dist_node IN EXCLUSIVE MODE;
    FOR node IN SELECT * FROM citus_standin.metadata_nodes() WHERE NOT metadatasynced LOOP
        RAISE EXCEPTION '%:% is a metadata node, but is out of sync', node.nodename, node.nodeport
            USING HINT = 'If the node is up, wait until metadata gets synced to it and try again.';
    END LOOP;
END $$;

CREATE FUNCTION citus_standin.node_at(name text, port int) RETURNS int LANGUAGE sql STABLE AS
    'SELECT nodeid FROM pg_catalog.pg_dist_node WHERE nodename = name AND nodeport = port';

CREATE FUNCTION pg_catalog.citus_set_coordinator_host(host text, port int DEFAULT current_setting('port')::int,
    node_role noderole DEFAULT 'primary', node_cluster name DEFAULT 'default') RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM citus_standin.begin_change();
    UPDATE pg_catalog.pg_dist_node SET nodename = host, nodeport = port WHERE groupid = 0 AND noderole = node_role;
    IF NOT FOUND THEN
        INSERT INTO pg_catalog.pg_dist_node (groupid, nodename, nodeport, noderole, nodecluster, hasmetadata, metadatasynced, shouldhaveshards)
            VALUES (0, host, port, node_role, node_cluster, true, true, false);
    END IF;
    PERFORM citus_standin.push();
END $$;

CREATE FUNCTION pg_catalog.citus_add_inactive_node(nodename text, nodeport int, groupid int DEFAULT -1,
    noderole noderole DEFAULT 'primary', nodecluster name DEFAULT 'default') RETURNS int LANGUAGE plpgsql STRICT AS $$
#variable_conflict use_column
DECLARE
    id int;
    grp int := $3;
BEGIN
    PERFORM citus_standin.begin_change();
    id := citus_standin.node_at($1, $2);
    IF id IS NOT NULL THEN
        RETURN id;
    END IF;
    IF grp <> 0 AND $4 = 'primary' AND citus_coordinator_nodeid() < 0 THEN
        RAISE EXCEPTION 'the coordinator has no row yet' USING HINT = 'Call citus_set_coordinator_host first.';
    END IF;
    IF $4 = 'primary' AND EXISTS (SELECT FROM pg_catalog.pg_dist_node n WHERE n.groupid = grp AND n.noderole = 'primary') THEN
        RAISE EXCEPTION 'group % already has a primary node', grp;
    END IF;
    IF grp < 0 THEN
        grp := nextval('pg_catalog.pg_dist_groupid_seq');
    END IF;
    INSERT INTO pg_catalog.pg_dist_node (groupid, nodename, nodeport, noderole, nodecluster, isactive, hasmetadata, metadatasynced, shouldhaveshards)
        VALUES (grp, $1, $2, $4, $5, $4 <> 'primary' OR grp = 0, grp = 0, grp = 0, grp <> 0) RETURNING nodeid INTO id;
    PERFORM citus_standin.push();
    RETURN id;
END $$;

CREATE FUNCTION pg_catalog.citus_activate_node(nodename text, nodeport int) RETURNS int LANGUAGE plpgsql STRICT AS $$
#variable_conflict use_column
DECLARE
    node pg_catalog.pg_dist_node;
BEGIN
    PERFORM citus_standin.begin_change();
    SELECT * INTO node FROM pg_catalog.pg_dist_node n WHERE n.nodename = $1 AND n.nodeport = $2;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'node at "%:%" does not exist', $1, $2;
    END IF;
    IF node.isactive AND node.hasmetadata THEN
        RETURN node.nodeid;
    END IF;
    LOCK TABLE pg_catalog.pg_dist_placement IN SHARE ROW EXCLUSIVE MODE;  -- blocks shard moves meanwhile
    UPDATE pg_catalog.pg_dist_node SET isactive = true, hasmetadata = true, metadatasynced = true WHERE nodeid = node.nodeid;
    PERFORM citus_standin.run(node.nodeid, format('UPDATE pg_catalog.pg_dist_local_group SET groupid = %s;', node.groupid)
        || citus_standin.node_commands()
        || coalesce((SELECT string_agg(citus_standin.table_commands(logicalrelid, node.groupid), '') FROM pg_catalog.pg_dist_partition), ''));
    PERFORM citus_standin.push();
    RETURN node.nodeid;
END $$;

CREATE FUNCTION pg_catalog.citus_add_node(nodename text, nodeport int, groupid int DEFAULT -1,
    noderole noderole DEFAULT 'primary', nodecluster name DEFAULT 'default') RETURNS int LANGUAGE plpgsql STRICT AS $$
DECLARE
    id int := citus_add_inactive_node($1, $2, $3, $4, $5);
BEGIN
    IF $4 = 'primary' AND $3 <> 0 THEN
        PERFORM citus_activate_node($1, $2);
    END IF;
    RETURN id;
END $$;

CREATE FUNCTION pg_catalog.citus_add_secondary_node(nodename text, nodeport int, primaryname text, primaryport int,
    nodecluster name DEFAULT 'default') RETURNS int LANGUAGE plpgsql STRICT AS $$
#variable_conflict use_column
DECLARE
    grp int := (SELECT n.groupid FROM pg_catalog.pg_dist_node n WHERE n.nodename = $3 AND n.nodeport = $4);
BEGIN
    IF grp IS NULL THEN
        RAISE EXCEPTION 'node at "%:%" does not exist', $3, $4;
    END IF;
    RETURN citus_add_node($1, $2, grp, 'secondary', $5);
END $$;

-- pause_group takes the shard locks of a group. If forced, it terminates the lock holders after the cooldown (ms). As
-- in Citus, pausing any group blocks writes to reference tables.
CREATE FUNCTION citus_standin.pause_group(grp int, force bool, cooldown int) RETURNS void LANGUAGE sql AS $$
    SELECT citus_standin.lock_shards(array_agg(DISTINCT s.shardid), CASE WHEN force THEN cooldown ELSE -1 END)
    FROM pg_catalog.pg_dist_placement p JOIN pg_catalog.pg_dist_shard s USING (shardid)
    WHERE p.groupid = grp OR s.shardminvalue IS NULL HAVING count(*) > 0 $$;

-- end_blockers terminates the sessions that block a session. It returns -1 if that session has ended.
CREATE FUNCTION citus_standin.end_blockers(waiter int) RETURNS bigint LANGUAGE sql AS $$
    SELECT CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE pid = waiter)
        THEN (SELECT count(pg_terminate_backend(pid)) FROM unnest(pg_blocking_pids(waiter)) pid WHERE pid > 0) ELSE -1 END $$;

CREATE FUNCTION pg_catalog.citus_pause_node_within_txn(node_id int, force bool DEFAULT false, lock_cooldown int DEFAULT 10000)
    RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    grp int := (SELECT n.groupid FROM pg_catalog.pg_dist_node n WHERE n.nodeid = node_id);
BEGIN
    IF grp IS NULL THEN
        RAISE EXCEPTION 'node % not found', node_id USING ERRCODE = 'no_data_found';
    END IF;
    PERFORM citus_standin.pause_group(grp, force, lock_cooldown);
END $$;

-- This works on any node, and changes the local rows. The coordinator's rows are synced after the commit.
CREATE FUNCTION pg_catalog.citus_update_node(node_id int, new_node_name text, new_node_port int,
    force bool DEFAULT false, lock_cooldown int DEFAULT 10000) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    owner int := citus_standin.node_at(new_node_name, new_node_port);
BEGIN
    IF owner = node_id THEN
        RETURN;
    ELSIF owner IS NOT NULL THEN
        RAISE EXCEPTION 'there is already another node with the specified hostname and port';
    END IF;
    IF EXISTS (SELECT FROM pg_catalog.pg_dist_node n WHERE n.nodeid = node_id AND n.noderole = 'primary') THEN
        PERFORM citus_standin.pause_group((SELECT n.groupid FROM pg_catalog.pg_dist_node n WHERE n.nodeid = node_id), force, lock_cooldown);
    END IF;
    LOCK TABLE pg_catalog.pg_dist_node IN EXCLUSIVE MODE;
    UPDATE pg_catalog.pg_dist_node SET nodename = new_node_name, nodeport = new_node_port WHERE nodeid = node_id;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'node % not found', node_id;
    END IF;
    UPDATE pg_catalog.pg_dist_node SET metadatasynced = false WHERE hasmetadata AND noderole = 'primary' AND groupid <> 0;
    PERFORM citus_standin.request_sync();
END $$;

-- leaving_node returns a node's row, or raises an error if its group has the only placement of a shard.
CREATE FUNCTION citus_standin.leaving_node(name text, port int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    node pg_catalog.pg_dist_node;
    held record;
BEGIN
    SELECT * INTO node FROM pg_catalog.pg_dist_node n WHERE n.nodename = name AND n.nodeport = port;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'node at "%:%" does not exist', name, port;
    END IF;
    SELECT s.shardid, format('%s.%I', c.relnamespace::regnamespace, c.relname) AS full_name INTO held FROM pg_catalog.pg_dist_placement p
        JOIN pg_catalog.pg_dist_shard s USING (shardid) JOIN pg_catalog.pg_class c ON c.oid = s.logicalrelid
        WHERE p.groupid = node.groupid AND node.noderole = 'primary' ORDER BY s.shardid LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'cannot remove or disable the node %:% because because it contains the only shard placement for shard %', name, port, held.shardid
            USING DETAIL = format('One of the table(s) that prevents the operation complete successfully is %s', held.full_name);
    END IF;
    RETURN node.nodeid;
END $$;

CREATE FUNCTION pg_catalog.citus_remove_node(nodename text, nodeport int) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    leaving int;
BEGIN
    PERFORM citus_standin.begin_change();
    leaving := citus_standin.leaving_node($1, $2);
    DELETE FROM pg_catalog.pg_dist_node WHERE nodeid = leaving;
    PERFORM citus_standin.push() WHERE current_setting('citus.enable_metadata_sync')::bool;
END $$;

CREATE FUNCTION pg_catalog.citus_disable_node(nodename text, nodeport int, synchronous bool DEFAULT false) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    leaving int;
BEGIN
    PERFORM citus_standin.begin_change();
    leaving := citus_standin.leaving_node($1, $2);
    UPDATE pg_catalog.pg_dist_node SET isactive = false, metadatasynced = false, hasmetadata = false WHERE nodeid = leaving;
    PERFORM citus_standin.push();
END $$;

CREATE FUNCTION pg_catalog.citus_set_node_property(nodename text, nodeport int, property text, value bool) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM citus_standin.begin_change();
    IF property <> 'shouldhaveshards' THEN
        RAISE EXCEPTION 'only the ''shouldhaveshards'' property can be set using this function';
    END IF;
    UPDATE pg_catalog.pg_dist_node n SET shouldhaveshards = value WHERE n.nodename = $1 AND n.nodeport = $2;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'node at "%:%" does not exist', $1, $2;
    END IF;
    PERFORM citus_standin.push();
END $$;

CREATE FUNCTION pg_catalog.citus_check_connection_to_node(nodename text, nodeport int DEFAULT 5432) RETURNS bool LANGUAGE plpgsql STRICT AS $$
DECLARE
    answer record;
BEGIN
    SELECT * INTO answer FROM citus_standin.query_as(current_user, $1, $2, 'SELECT 1');
    IF NOT answer.success THEN
        RAISE WARNING 'connection to the remote node %:% failed with the following error: %', $1, $2, answer.result;
    END IF;
    RETURN answer.success AND EXISTS (SELECT FROM pg_catalog.pg_dist_node n WHERE n.nodename = $1 AND n.nodeport = $2);
END $$;

-- check_connections asks a node to connect to all other nodes. The result is NULL if the node does not respond.
CREATE FUNCTION citus_standin.check_connections(node int) RETURNS TABLE (name text, port int, ok bool) LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT * FROM citus_standin.dblink(citus_standin.conninfo(node), $q$
        SELECT nodename, nodeport, citus_check_connection_to_node(nodename, nodeport)
        FROM pg_catalog.pg_dist_node WHERE isactive AND noderole = 'primary' ORDER BY nodeid $q$) AS r(name text, port int, ok bool);
EXCEPTION WHEN OTHERS THEN
    RETURN QUERY SELECT n.nodename, n.nodeport, NULL::bool
        FROM pg_catalog.pg_dist_node n WHERE n.isactive AND n.noderole = 'primary' ORDER BY n.nodeid;
END $$;

CREATE FUNCTION pg_catalog.citus_check_cluster_node_health(OUT from_nodename text, OUT from_nodeport int,
    OUT to_nodename text, OUT to_nodeport int, OUT result bool) RETURNS SETOF record LANGUAGE sql STRICT AS $$
    SELECT n.nodename, n.nodeport, c.name, c.port, c.ok
    FROM pg_catalog.pg_dist_node n, LATERAL citus_standin.check_connections(n.nodeid) c
    WHERE n.isactive AND n.noderole = 'primary' $$;

CREATE FUNCTION pg_catalog.start_metadata_sync_to_all_nodes() RETURNS bool LANGUAGE sql STRICT AS $$
    SELECT citus_standin.push(); UPDATE pg_catalog.pg_dist_node SET metadatasynced = true WHERE hasmetadata; SELECT true $$;

-- This resolves the transactions that this node prepared on other nodes. Like Citus, it assumes that a transaction has
-- finished if the other server does not list it. That is wrong while the other server is in recovery.
CREATE FUNCTION pg_catalog.recover_prepared_transactions() RETURNS int LANGUAGE plpgsql STRICT AS $$
DECLARE
    node record;
    prepared record;
    recovered int := 0;
    listed text := format($q$SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND gid LIKE 'citus\_%s\_%%'$q$,
        citus_standin.local_group());
BEGIN
    LOCK TABLE pg_catalog.pg_dist_transaction IN SHARE UPDATE EXCLUSIVE MODE;
    FOR node IN SELECT * FROM pg_catalog.pg_dist_node WHERE isactive AND noderole = 'primary' ORDER BY nodeid LOOP
        BEGIN
            PERFORM citus_standin.reach(node.nodeid);
            FOR prepared IN SELECT * FROM citus_standin.dblink(citus_standin.conninfo(node.nodeid), listed) AS p(gid text) LOOP
                PERFORM citus_standin.run(node.nodeid, format('%s PREPARED %L', CASE WHEN EXISTS (
                    SELECT FROM pg_catalog.pg_dist_transaction t WHERE t.groupid = node.groupid AND t.gid = prepared.gid)
                    THEN 'COMMIT' ELSE 'ROLLBACK' END, prepared.gid));
                recovered := recovered + 1;
            END LOOP;
            DELETE FROM pg_catalog.pg_dist_transaction WHERE groupid = node.groupid;
        EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
            RAISE WARNING 'transaction recovery cannot connect to %:%', node.nodename, node.nodeport;
        END;
    END LOOP;
    RETURN recovered;
END $$;

-- The stand-in numbers a distributed transaction by its transaction ID.
CREATE FUNCTION pg_catalog.get_all_active_transactions(OUT datid oid, OUT process_id int, OUT initiator_node_identifier int,
    OUT worker_query bool, OUT transaction_number bigint, OUT transaction_stamp timestamptz, OUT global_pid bigint)
    RETURNS SETOF record LANGUAGE sql AS $$
    SELECT datid, pid, 0, false, coalesce(backend_xid::text::bigint, 0), xact_start, 0::bigint FROM pg_catalog.pg_stat_activity
$$;

-- finish_prepared runs after a local commit, and commits the transactions that a shard move has prepared on other
-- nodes. As in Citus, only recover_prepared_transactions handles unreachable nodes, and the records of other sessions.
CREATE FUNCTION citus_standin.finish_prepared() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    prepared record;
    finished bigint := 0;
BEGIN
    LOCK TABLE pg_catalog.pg_dist_transaction IN SHARE UPDATE EXCLUSIVE MODE;
    FOR prepared IN SELECT t.*, n.nodeid FROM pg_catalog.pg_dist_transaction t
            JOIN pg_catalog.pg_dist_node n ON n.groupid = t.groupid AND n.noderole = 'primary'
            WHERE t.outer_xid IS NOT NULL LOOP
        BEGIN
            PERFORM citus_standin.run(prepared.nodeid, format('COMMIT PREPARED %L', prepared.gid));
            DELETE FROM pg_catalog.pg_dist_transaction t WHERE t.gid = prepared.gid AND t.groupid = prepared.groupid;
            finished := finished + 1;
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'transaction % is left to recovery: %', prepared.gid, SQLERRM;
        END;
    END LOOP;
    RETURN finished;
END $$;

-- query_as runs a query on a node as a role of which the session's user is a member. It is SECURITY DEFINER because
-- dblink refuses an ordinary role's login by certificate, and because it reads pg_dist_authinfo.
CREATE FUNCTION citus_standin.query_as(role name, host text, port int, command text, OUT success bool, OUT result text)
    LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    target text := citus_standin.conninfo(citus_standin.node_at(host, port), '10s', role);
    detail text;
BEGIN
    IF NOT pg_has_role(session_user, role, 'MEMBER') THEN
        RAISE EXCEPTION 'permission denied to connect as %', role;
    END IF;
    BEGIN
        SELECT true, r.value INTO success, result FROM citus_standin.dblink(target, command) AS r(value text);
    EXCEPTION WHEN OTHERS THEN
        GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
        SELECT false, concat_ws(': ', SQLERRM, nullif(detail, '')) INTO success, result;
    END;
END $$;

-- master_run_on_worker runs one query on each node as the current user, and returns the results. It runs them in
-- sequence, and only on nodes that are in pg_dist_node.
CREATE FUNCTION pg_catalog.master_run_on_worker(names text[], ports int[], commands text[], parallel bool,
    OUT node_name text, OUT node_port int, OUT success bool, OUT result text) RETURNS SETOF record LANGUAGE sql STRICT AS $$
    SELECT n.name, n.port, r.success, r.result
    FROM unnest(names, ports, commands) n(name, port, command), citus_standin.query_as(current_user, n.name, n.port, n.command) r $$;
