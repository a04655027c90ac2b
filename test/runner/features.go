package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// features has the values of FEATURE in `make test-full`. A test belongs to a feature if one of the feature's regular
// expressions matches a part of "DIRECTORY/FILE:TEST", in any case. Each test of whole clusters needs a feature.
var features = map[string][]string{
	"adoption": {"adopt"},
	"backups":  {"backup", "archive", "restore", "repository", "replica_sources", "recover_table"},
	"citus": {
		"citus", "shard", "e2e/databasenames_test",
		"e2e/(groups|growth|frozen|secondaries|pgbouncer|hostile_owner|recover_table|initdb)_test",
		"TestRestoreAllGroups",
	},
	"configuration": {
		"config", "settings", "parameters", "hooks", "e2e/(badinput|initdb|modes|readonly|standbys|reloadchecks)_test",
	},
	"failover": {
		"failover", "failsafe", "arbiter", "^fsm/", "^consensus/", "^internal/(agent|leader)/", "^pgmanager/fence/",
		"^pgmanager/hostcheck/", "e2e/collation_test",
		"^test/(sim|chaos)/", "e2e/(agent|coldstart|damage|disks|diverged|frozen|interference|modes|networks)_test",
		"e2e/(falsestandby|guide_operations|retired_epoch|slow_peers|syncoverride|unhealthy)_test",
	},
	"major-upgrade": {"majorupgrade", "^pgmanager/convert/"},
	"membership": {
		"^consensus/", "^internal/(enroll|node)/", "^pgmanager/rebuild/", "^test/formats/",
		"e2e/(duplicate|firstday|groups|majority|recovery|refusal|reinit|replica_sources|stop|versions)_test",
		"e2e/guide_operations_test", "e2e/agent_test.go:TestUpgrade",
	},
	"monitoring": {
		"monitoring", "runbook", "^internal/(api|diagnose|view)/", "^test/page/",
		"e2e/(bundle_secrets|idle|logs|page|patroni|reloadchecks)_test",
	},
	"proxy": {"proxy", "gateway", "e2e/(clients|pgbouncer|recipes|slow_peers)_test"},
	"security": {
		"security", "attacker", "certificates", "^internal/authz/", "^transport/", "^test/policy/",
		"e2e/(accessrules|bounds|bundle_secrets|citus_roles|escalation|hostile_owner|logins)_test",
		"e2e/(rotation|stolen_node|users)_test",
	},
	"simulation": {"^test/sim/"},
	"sites":      {"/site", ":Test.*Sites?([A-Z]|$)"},
	"slots":      {"slot", "consumer", "subscription"},
	"switchover": {
		"switchover", "^citus/pause/", "^internal/node/handover/",
		"e2e/(collation|guide_operations|maintenance|proxy_move|restart)_test",
	},
	"takeover": {"takeover"},
}

// compileFeatures returns the pattern of a list of features, separated by commas. An empty list matches every test.
func compileFeatures(list string) (*regexp.Regexp, error) {
	var patterns []string
	for name := range strings.SplitSeq(list, ",") {
		if features[name] == nil && list != "" {
			return nil, fmt.Errorf("there is no feature %q\nHINT: the features are %s", name,
				strings.Join(slices.Sorted(maps.Keys(features)), ", "))
		}
		patterns = append(patterns, features[name]...)
	}
	return regexp.Compile("(?i)" + strings.Join(patterns, "|"))
}
