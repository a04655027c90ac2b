package authz

import (
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// operatorParameters are the PostgreSQL parameters that the operator role may set. They affect only performance and the
// use of resources. None names a file, a library or a program, changes access rights, or can lose a commit.
//
// Some parameters are left out on purpose. statement_timeout can cancel the wait of COMMIT PREPARED for a synchronous
// standby. log_min_duration_statement can put every statement, with its data, into the logs of a support bundle.
var operatorParameters = strings.Fields(`
	autovacuum autovacuum_analyze_scale_factor autovacuum_analyze_threshold autovacuum_freeze_max_age
	autovacuum_max_workers autovacuum_multixact_freeze_max_age autovacuum_naptime autovacuum_vacuum_cost_delay
	autovacuum_vacuum_cost_limit autovacuum_vacuum_insert_scale_factor autovacuum_vacuum_insert_threshold
	autovacuum_vacuum_scale_factor autovacuum_vacuum_threshold autovacuum_work_mem
	bgwriter_delay bgwriter_flush_after bgwriter_lru_maxpages bgwriter_lru_multiplier
	checkpoint_completion_target checkpoint_flush_after checkpoint_timeout checkpoint_warning
	citus.max_adaptive_executor_pool_size citus.max_cached_conns_per_worker citus.max_shared_pool_size
	commit_delay commit_siblings constraint_exclusion cpu_index_tuple_cost cpu_operator_cost cpu_tuple_cost
	cursor_tuple_fraction deadlock_timeout default_statistics_target effective_cache_size effective_io_concurrency
	enable_async_append enable_bitmapscan enable_gathermerge enable_hashagg enable_hashjoin enable_incremental_sort
	enable_indexonlyscan enable_indexscan enable_material enable_memoize enable_mergejoin enable_nestloop
	enable_parallel_append enable_parallel_hash enable_partition_pruning enable_partitionwise_aggregate
	enable_partitionwise_join enable_seqscan enable_sort enable_tidscan
	from_collapse_limit geqo geqo_threshold hash_mem_multiplier hot_standby_feedback
	idle_in_transaction_session_timeout idle_session_timeout
	jit jit_above_cost jit_inline_above_cost jit_optimize_above_cost join_collapse_limit lock_timeout
	log_autovacuum_min_duration log_checkpoints log_lock_waits log_temp_files
	logical_decoding_work_mem maintenance_io_concurrency maintenance_work_mem
	max_connections max_locks_per_transaction max_parallel_maintenance_workers max_parallel_workers
	max_parallel_workers_per_gather max_pred_locks_per_transaction max_standby_archive_delay
	max_standby_streaming_delay max_wal_size max_worker_processes min_parallel_index_scan_size
	min_parallel_table_scan_size min_wal_size parallel_setup_cost parallel_tuple_cost plan_cache_mode
	random_page_cost seq_page_cost shared_buffers
	tcp_keepalives_count tcp_keepalives_idle tcp_keepalives_interval temp_buffers temp_file_limit
	track_functions track_io_timing track_wal_io_timing
	vacuum_cost_delay vacuum_cost_limit vacuum_freeze_min_age vacuum_freeze_table_age
	wal_buffers wal_compression wal_writer_delay wal_writer_flush_after work_mem`)

// viewerParameters are the PostgreSQL parameters whose values the viewer role may see, in addition to the parameters
// that an operator may set. None can hold a secret.
var viewerParameters = strings.Fields(`
	archive_mode archive_timeout citus.shard_count citus.shard_replication_factor datestyle
	default_transaction_isolation default_transaction_read_only fsync full_page_writes hot_standby huge_pages
	listen_addresses log_connections log_destination log_disconnections log_line_prefix log_min_messages log_statement
	log_timezone logging_collector max_logical_replication_workers max_prepared_transactions max_replication_slots
	max_slot_wal_keep_size max_wal_senders password_encryption port recovery_min_apply_delay search_path
	session_preload_libraries shared_preload_libraries ssl ssl_min_protocol_version superuser_reserved_connections
	synchronous_commit synchronous_standby_names timezone track_commit_timestamp wal_keep_size wal_level wal_log_hints
	wal_receiver_timeout wal_sender_timeout log_min_duration_statement statement_timeout transaction_timeout`)

// operatorPlugins are the output plugins that an operator may name for a logical slot. PostgreSQL loads the plugin as
// a library.
var operatorPlugins = []string{"pgoutput", "test_decoding", "wal2json"}

// MayOperatorSet reports whether the operator role may set a PostgreSQL parameter. The caller must pass the name in
// lower case.
func MayOperatorSet(name string) bool { return slices.Contains(operatorParameters, name) }

// IsParameterVisible reports whether the viewer role may see the value of a PostgreSQL parameter. The name is
// case-insensitive.
func IsParameterVisible(name string) bool {
	name = strings.ToLower(name)
	return MayOperatorSet(name) || slices.Contains(viewerParameters, name)
}

// privilegedChanges returns the names of the parameters that differ between current and next and that only an admin may
// change. Changed access rules are listed under the names pg_hba.conf and pg_ident.conf.
func privilegedChanges(current, next fsm.Parameters) []string {
	if !current.Until.Equal(next.Until) { // Moving the expiry of temporary parameters affects every one of them.
		return slices.Compact(slices.Sorted(slices.Values(slices.Concat(
			privilegedChanges(current, fsm.Parameters{Until: current.Until}),
			privilegedChanges(fsm.Parameters{Until: next.Until}, next),
		))))
	}
	current.HBA, next.HBA = normalizeHBA(current.HBA), normalizeHBA(next.HBA)
	return slices.DeleteFunc(fsm.ChangedParameters(current, next), MayOperatorSet)
}

// normalizeHBA returns nil for a list of pg_hba.conf lines that holds only the placeholder for the default lines,
// because an empty list means the same. It returns any other list unchanged.
func normalizeHBA(lines []string) []string {
	if slices.Equal(lines, []string{fsm.DefaultLine}) {
		return nil
	}
	return lines
}

// DiffersOnlyInAllowedParameters reports whether the operator role may replace the PostgreSQL parameters of the node
// r.To with the set next. That is so if the role may set every parameter that would change.
func DiffersOnlyInAllowedParameters(r rpc.Request, next fsm.Parameters) bool {
	current := r.State.ParametersOf(r.To, r.State.RevisionOf(r.To))
	trialChanges := privilegedChanges(fsm.Parameters{Values: current.OnTrial}, fsm.Parameters{Values: next.OnTrial})
	return len(privilegedChanges(current, next)) == 0 && len(trialChanges) == 0
}
