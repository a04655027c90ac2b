package takeover

import "strings"

// keyRule gives the verdict about some of Patroni's keys, whatever their values are. The verdict Kept needs a case in
// TestKeptKeys, which observes the key's effect after a takeover.
type keyRule struct {
	keys    string // separated by blanks; each also covers the keys below it
	verdict Verdict
	detail  string
}

// postgresqlRules cover the section postgresql, which both the file and the dynamic configuration can have.
var postgresqlRules = []keyRule{
	{"postgresql.pg_hba postgresql.pg_ident", Kept, "the lines in the server's file go into the cluster state"},
	{"postgresql.custom_conf", Kept, "postgresql.conf still includes the file"},
	{
		"postgresql.callbacks postgresql.pre_promote postgresql.before_stop", Changed,
		"becomes a hook, which hooks.timeout limits to 10s, and which does not get Patroni's environment",
	},
	{"postgresql.basebackup.max-rate", Changed, "becomes the setting replica_max_rate, for the whole cluster"},
	{"postgresql.basebackup.waldir", Kept, "postgresql.wal_dir"},
	{"postgresql.use_pg_rewind", Dropped, "a diverged server is always rewound, and its WAL is saved first"},
	{"postgresql.use_slots", Dropped, "every standby has a replication slot"},
	{
		"postgresql.remove_data_directory_on_rewind_failure postgresql.remove_data_directory_on_diverged_timelines",
		Dropped, "the server is cloned, and its data is renamed; see the setting rewind_failure",
	},
	{
		"postgresql.create_replica_methods postgresql.basebackup postgresql.pgbackrest postgresql.wal_g " +
			"postgresql.wal_e", Dropped, "clones use pg_basebackup; see the setting replica_sources",
	},
	{
		"postgresql.authentication postgresql.pgpass postgresql.use_unix_socket postgresql.use_unix_socket_repl",
		Dropped, "Matriarch has its own roles; Patroni's roles remain",
	},
	{"postgresql.bin_name", Refused, "PostgreSQL's programs must have their usual names"},
}

// localRules cover Patroni's configuration file. The first rule that covers a key applies.
var localRules = append([]keyRule{
	{"scope", Kept, "the cluster's name"},
	{"name", Kept, "node.name"},
	{"citus.group", Kept, "node.group"},
	{"citus.database", Kept, "databases"},
	{
		"tags.failover_priority tags.sync_priority tags.clonefrom", Changed,
		"goes into node.tags, but Matriarch ranks members in its own way",
	},
	{"tags.nostream", Dropped, "the tag is off"},
	{"tags.nofailover", Changed, "goes into node.tags; the last primary is still elected again as a last resort"},
	{"tags", Kept, "node.tags"},
	{"restapi.listen restapi.connect_address restapi.certfile restapi.keyfile", Kept, "api"},
	{
		"restapi.cafile restapi.verify_client", Changed,
		"health checks need no client certificate; reading secrets needs both a certificate and the password",
	},
	{
		"restapi.authentication", Changed,
		"this login now allows only reads, and only over HTTPS; to allow changes, choose a new password and turn on " +
			"api.writes",
	},
	{"restapi.allowlist restapi.allowlist_include_members", Dropped, "the API accepts no changes; see api.writes"},
	{"restapi.keyfile_password", Refused, "use an unencrypted key"},
	{"postgresql.listen postgresql.connect_address postgresql.data_dir postgresql.bin_dir", Kept, "postgresql"},
	{"postgresql.config_dir", Kept, "postgresql.conf stays in that directory"},
	{"watchdog.mode watchdog.device", Changed, "sentinel.watchdog; armed from the next promotion or restart on"},
	{"log.level", Kept, "log.level"},
	{"log", Dropped, "Matriarch logs to standard error, which is the journal under systemd"},
	{"bootstrap", Dropped, "applies only to a new cluster"},
	{"ctl", Dropped, "see 'matriarch login'"},
	{"namespace etcd etcd3 consul zookeeper exhibitor", Dropped, "only 'takeover undo' still needs the store"},
	{"raft", Refused, "this store stops together with Patroni, so there would be no safe way back"},
	{"kubernetes", Refused, "stopping Patroni would stop its pod"},
}, postgresqlRules...)

// dynamicRules cover the configuration in Patroni's store.
var dynamicRules = append([]keyRule{
	{"synchronous_mode", Kept, "mode"},
	{"synchronous_mode_strict", Kept, "strict"},
	{"synchronous_node_count", Kept, "the setting of the same name"},
	{"maximum_lag_on_syncnode", Changed, "a lagging standby stops being synchronous even if no other can replace it"},
	{"member_slots_ttl", Changed, "becomes the setting of the same name, for the whole cluster"},
	{"maximum_lag_on_failover", Changed, "becomes the setting maximum_lag, for the whole cluster"},
	{"failsafe_mode", Changed, "becomes the setting failsafe, which applies when there is no Raft majority"},
	{"primary_start_timeout master_start_timeout", Changed, "restart_wait; a synchronous group waits at most 10s"},
	{"slots", Kept, "a permanent slot"},
	{"ignore_slots", Dropped, "Matriarch leaves all other slots alone"},
	{"ttl loop_wait retry_timeout", Dropped, "Matriarch has its own timing; see the setting ttl"},
	{"matriarch_synchronous_mode", Refused, "an undo was interrupted: move this value to synchronous_mode"},
	{"pause matriarch_pause_confirmed", Dropped, "the takeover pauses Patroni"},
	{"standby_cluster", Refused, "a standby site of Matriarch cannot follow a foreign server"},
}, postgresqlRules...)

func findRule(rules []keyRule, key string) keyRule {
	for _, rule := range rules {
		for path := range strings.FieldsSeq(rule.keys) {
			if key == path || strings.HasPrefix(key, path+".") {
				return rule
			}
		}
	}
	return keyRule{key, Dropped, "Matriarch has no such setting"}
}
