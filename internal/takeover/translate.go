package takeover

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/google/shlex"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/takeover/patroni"
)

// Policy holds the settings and the permanent slots that follow from Patroni's configuration.
type Policy struct {
	Cluster fsm.SettingValues `json:"cluster"`
	Group   fsm.SettingValues `json:"group"`
	Slots   []fsm.Slot        `json:"slots,omitempty"`
}

// NewGroup returns a group that has the policy's settings.
func (p Policy) NewGroup() fsm.Group {
	g := fsm.DefaultSettings().NewGroup(0)
	_ = fsm.GroupSet{Values: p.Group}.SetValues(&g) // Translate stores only valid values.
	return g
}

// Translation is Patroni's configuration of one host in Matriarch's terms.
type Translation struct {
	Config   config.Config
	Policy   Policy
	Findings Findings
	HasHooks bool // Patroni has a callback, pre_promote or before_stop.
	// Effective is Patroni's local configuration, completed by the section postgresql of the dynamic configuration.
	Effective patroni.Config
}

// translator builds a Translation.
type translator struct {
	Translation
	dynamic patroni.Config
	// exceptions has the verdicts that depend on a key's value. They replace the verdicts of the rule tables.
	exceptions map[string]keyRule
}

// Translate applies Patroni's local and dynamic configuration to a node's configuration, and gives a verdict about
// each key except PostgreSQL's parameters. If pgListen is not empty, it replaces Patroni's postgresql.listen.
func Translate(base config.Config, local, dynamic patroni.Config, pgListen string) Translation {
	t := translator{dynamic: dynamic, exceptions: map[string]keyRule{}}
	t.Config, t.Effective = base, patroni.Config{}
	maps.Copy(t.Effective, dynamic)
	maps.DeleteFunc(t.Effective, func(key, _ string) bool { return !strings.HasPrefix(key, "postgresql.") })
	t.dropHiddenKeys(local)
	maps.Copy(t.Effective, local)
	t.translateIdentity()
	t.translateServer(pgListen)
	t.translateAPI()
	t.translateTags()
	t.translateHooks()
	t.translateWatchdog()
	t.translatePolicy()
	t.translateSlots()
	t.addDefaultFindings()
	t.addFindings(LocalFile, local, localRules)
	t.addFindings(DynamicConfig, dynamic, dynamicRules)
	t.Findings.sort()
	t.Findings = slices.Compact(t.Findings)
	return t.Translation
}

// dropHiddenKeys removes the dynamic keys that Patroni ignores. Below postgresql, a section in the file replaces the
// whole dynamic section, except for the parameters.
func (t *translator) dropHiddenKeys(local patroni.Config) {
	for key := range t.Effective {
		section := strings.Join(strings.Split(key, ".")[:2], ".")
		_, isLocal := local[key]
		_, isEmptied := local[section]
		if !isLocal && section != "postgresql.parameters" && (isEmptied || len(local.Section(section)) > 0) {
			delete(t.Effective, key)
			t.setVerdict(key, Dropped, "Patroni ignores it too, because the file has %s", section)
		}
	}
}

// addDefaultFindings reports the defaults and the behaviour of Patroni that differ from Matriarch's.
func (t *translator) addDefaultFindings() {
	if t.Effective["watchdog.mode"] == "" {
		t.Findings.add(Changed, LocalFile, "watchdog.mode",
			"the default, automatic, becomes off; see sentinel.watchdog")
	}
	t.Findings.add(Changed, LocalFile, "restapi", "without a credential, /config and /history answer 401, and "+
		"/cluster and /patroni omit addresses, tags and the system identifier")
	t.Findings.add(Changed, LocalFile, "health checks", "/primary fails while the primary is stopped, not open yet or "+
		"read-only; a delayed standby passes only with ?lag; paths must match exactly; /sync passes on the first "+
		"standbys by sync_priority and name, which may be others than now")
	if t.dynamic["primary_start_timeout"] == "" && t.dynamic["master_start_timeout"] == "" {
		t.Findings.add(Changed, DynamicConfig, "primary_start_timeout",
			"the default of 300s becomes that of restart_wait")
	}
}

func (t *translator) setVerdict(key string, verdict Verdict, format string, args ...any) {
	t.exceptions[key] = keyRule{key, verdict, fmt.Sprintf(format, args...)}
}

func (t *translator) addFindings(source Source, keys patroni.Config, rules []keyRule) {
	for key, value := range keys {
		path := strings.Split(key, ".")
		if len(path) > 2 && (path[0] == "bootstrap" || path[0] == "slots") {
			key = path[0] + "." + path[1]
		}
		rule, isException := t.exceptions[key]
		if !isException {
			rule = findRule(rules, key)
		}
		if _, isParameter := cutParameterName(key); !isParameter && (value != "" || path[0] == "slots") {
			t.Findings.add(rule.verdict, source, key, "%s", rule.detail)
		}
	}
}

// cutParameterName returns the PostgreSQL parameter that one of Patroni's keys sets.
func cutParameterName(key string) (name string, isParameter bool) {
	name, isParameter = strings.CutPrefix(key, "postgresql.parameters.")
	if !isParameter {
		name, isParameter = strings.CutPrefix(key, "postgresql.recovery_conf.")
	}
	return strings.ToLower(name), isParameter
}

var notInNodeName = regexp.MustCompile(`[^a-z0-9-]`)

// toNodeName returns the node name for a member of Patroni.
func toNodeName(member string) string {
	const maxLength = 40
	if len(member) > maxLength { // The name is usually a host's full DNS name.
		member, _, _ = strings.Cut(member, ".")
	}
	return notInNodeName.ReplaceAllString(strings.ToLower(member), "-")
}

func (t *translator) translateIdentity() {
	c, node := t.Effective, &t.Config.Node
	node.Name = toNodeName(c["name"])
	if node.Name != c["name"] {
		t.setVerdict("name", Changed, "node.name is %s, because it can contain only a-z, 0-9 and hyphens", node.Name)
	}
	t.Config.Citus.Enabled = c["citus.group"] != ""
	if t.Config.Citus.Enabled {
		node.Group = t.parseInt("citus.group", 0)
	}
	levels := map[string]string{"DEBUG": "debug", "WARNING": "warn", "ERROR": "error", "CRITICAL": "error"}
	t.Config.Log.Level = cmp.Or(levels[strings.ToUpper(c["log.level"])], "info")
}

func (t *translator) parseInt(key string, fallback int) int {
	n, err := strconv.Atoi(cmp.Or(t.Effective[key], strconv.Itoa(fallback)))
	if err != nil {
		t.setVerdict(key, Refused, "%q is not an integer", t.Effective[key])
	}
	return n
}

func (t *translator) translateServer(pgListen string) {
	c, pg := t.Effective, &t.Config.PostgreSQL
	pg.DataDir, pg.BinDir = c["postgresql.data_dir"], cmp.Or(c["postgresql.bin_dir"], pg.BinDir)
	hosts, port := c.SplitPostgresListen()
	pg.Listen = net.JoinHostPort(hosts[0], port)
	pg.Advertise = cmp.Or(c["postgresql.connect_address"], pg.Listen)
	if _, _, err := net.SplitHostPort(pg.Advertise); err != nil {
		pg.Advertise = net.JoinHostPort(strings.Trim(pg.Advertise, "[]"), "5432")
	}
	switch {
	case pgListen != "":
		pg.Listen = pgListen
		t.setVerdict("postgresql.listen", Changed, "becomes %s at the restart", pgListen)
	case slices.Contains(hosts, "*") || slices.Contains(hosts, "0.0.0.0"):
		pg.Listen = "0.0.0.0:" + port
	case len(hosts) > 1:
		t.setVerdict("postgresql.listen", Refused, "PostgreSQL can listen on one address or on all: add --pg-listen "+
			"%s or --pg-listen 0.0.0.0:%s", pg.Advertise, port)
	}
	if listenHost, peerPort, err := net.SplitHostPort(t.Config.Listen); err == nil && t.Config.Advertise == "" {
		if host, _, _ := net.SplitHostPort(pg.Advertise); listenHost == "" || net.ParseIP(listenHost).IsUnspecified() {
			t.Config.Advertise = net.JoinHostPort(host, peerPort)
		}
	}
}

func (t *translator) translateAPI() {
	c, api := t.Effective.Section("restapi"), &t.Config.API
	api.Listen, api.Advertise = t.Effective.APIListenAddress(), c["connect_address"]
	if c["certfile"] != "" {
		api.TLS = "on"
		api.CertFile = c["certfile"]
		api.KeyFile = cmp.Or(c["keyfile"], c["certfile"])
		if verify := c["verify_client"]; verify == "optional" || verify == "required" {
			api.ClientCAFile = c["cafile"]
		}
		if c["verify_client"] == "required" {
			api.Reads = "closed"
		}
	}
	if c["authentication.username"] != "" && c["authentication.password"] != "" {
		api.Username = c["authentication.username"]
		api.PasswordFile = filepath.Join(t.Config.StateDir, config.PatroniPasswordFile)
	}
	if api.ClientCAFile != "" && api.Username == "" && api.TokenFile == "" {
		t.setVerdict("restapi.verify_client", Changed, "a client certificate alone allows no changes, and does not "+
			"read /config or /history: also set api.token_file, or api.username and password_file")
	}
}

func (t *translator) translateTags() {
	c := t.Effective.Section("tags")
	tags := config.Tags{
		NoFailover: c.IsTrue("nofailover"), NoLoadBalance: c.IsTrue("noloadbalance"), CloneFrom: c.IsTrue("clonefrom"),
		NoSync: c.IsTrue("nosync") || c["sync_priority"] == "0", NoStream: c.IsTrue("nostream"),
		ReplicateFrom: toNodeName(c["replicatefrom"]), SyncPriority: t.parseInt("tags.sync_priority", 0),
		FailoverPriority: max(t.parseInt("tags.failover_priority", 1), 0),
	}
	for key := range strings.FieldsSeq("nofailover noloadbalance clonefrom nosync nostream replicatefrom " +
		"sync_priority failover_priority") {
		delete(c, key)
	}
	if len(c) > 0 {
		tags.User = c
	}
	t.Config.Node.Tags = tags
	if tags.NoStream {
		t.setVerdict("tags.nostream", Refused, "a standby must stream during the takeover: remove the tag until then")
	}
}

func (t *translator) translateHooks() {
	hooks := &t.Config.Hooks
	for name, command := range map[string]*[]string{
		"pre_promote": &hooks.PrePromote, "before_stop": &hooks.BeforeStop,
		"callbacks.on_start": &hooks.Patroni.OnStart, "callbacks.on_stop": &hooks.Patroni.OnStop,
		"callbacks.on_restart": &hooks.Patroni.OnRestart, "callbacks.on_reload": &hooks.Patroni.OnReload,
		"callbacks.on_role_change": &hooks.Patroni.OnRoleChange,
	} {
		key := "postgresql." + name
		words, err := shlex.Split(t.Effective[key])
		*command = nil
		if err != nil || len(words) > 0 && !filepath.IsAbs(words[0]) {
			t.setVerdict(key, Refused, "the command must begin with an absolute path, and have balanced quotes")
		} else if len(words) > 0 {
			*command, t.HasHooks = words, true
		}
	}
}

// watchdogDevice limits the files that PostgreSQL's account can make the sentinel write to, which runs as root.
var watchdogDevice = regexp.MustCompile(`^/dev/watchdog\d*$`)

func (t *translator) translateWatchdog() {
	c, sentinel := t.Effective.Section("watchdog"), &t.Config.Sentinel
	modes := map[string]string{
		"auto": "automatic", "automatic": "automatic", "require": "required", "required": "required",
	}
	sentinel.Watchdog = cmp.Or(modes[strings.ToLower(c["mode"])], "off")
	switch {
	case sentinel.Watchdog == "off":
		t.setVerdict("watchdog.mode", Dropped, "the watchdog is off unless sentinel.watchdog turns it on")
		t.setVerdict("watchdog.device", Dropped, "watchdog.mode does not turn the watchdog on")
	case watchdogDevice.MatchString(c["device"]):
		sentinel.WatchdogDevice = c["device"]
	case c["device"] != "":
		t.setVerdict("watchdog.device", Refused, "only /dev/watchdog and /dev/watchdogN are taken over")
	}
}

func (t *translator) translatePolicy() {
	d, mode := t.dynamic, fsm.Off
	if strings.EqualFold(d["synchronous_mode"], "quorum") {
		mode = fsm.Quorum
	} else if d.IsTrue("synchronous_mode") {
		mode = fsm.On
	}
	p := Policy{
		Cluster: fsm.SettingValues{"default_mode": string(mode)},
		Group: fsm.SettingValues{
			"mode": string(mode), "failsafe": strconv.FormatBool(d.IsTrue("failsafe_mode")),
		},
	}
	if d.IsTrue("synchronous_mode_strict") { // Patroni's default becomes Matriarch's default.
		p.Group["strict"] = "true"
	}
	if cmp.Or(d["primary_start_timeout"], d["master_start_timeout"]) != "0" { // Patroni's default is 300 s.
		p.Group["on_crash"] = "stay"
	}
	slotTTL := strings.Replace(d["member_slots_ttl"], "min", "m", 1) // Go calls minutes m.
	const rateKey = "postgresql.basebackup.max-rate"
	for _, s := range []struct{ key, setting, value string }{
		{"scope", "name", t.Effective["scope"]},
		{"maximum_lag_on_failover", "maximum_lag", d["maximum_lag_on_failover"]},
		{"master_start_timeout", "restart_wait", addDefaultUnit(d["master_start_timeout"], "s")},
		{"primary_start_timeout", "restart_wait", addDefaultUnit(d["primary_start_timeout"], "s")},
		{"member_slots_ttl", "member_slots_ttl", addDefaultUnit(slotTTL, "s")},
		{rateKey, "replica_max_rate", rateUnits.Replace(addDefaultUnit(t.Effective[rateKey], "k"))},
	} {
		t.storeSetting(p.Cluster, fsm.ClusterSettings(&fsm.Settings{}).Set, s.key, s.setting, s.value)
	}
	if p.Cluster["member_slots_ttl"] == "0s" { // For Matriarch, 0 means that a slot is never dropped.
		delete(p.Cluster, "member_slots_ttl")
		t.setVerdict("member_slots_ttl", Changed, "an absent standby keeps its slot for 30 minutes")
	}
	for _, key := range []string{"synchronous_node_count", "maximum_lag_on_syncnode"} {
		if value := d[key]; value != "0" && !strings.HasPrefix(value, "-") {
			t.storeSetting(p.Group, fsm.GroupSettings(&fsm.Group{}).Set, key, key, value)
		}
	}
	t.Policy = p
}

// rateUnits converts the units of pg_basebackup --max-rate.
var rateUnits = strings.NewReplacer("k", "kB", "M", "MB")

// addDefaultUnit appends a unit to a number that has none.
func addDefaultUnit(value, unit string) string {
	if _, err := strconv.Atoi(value); err == nil {
		return value + unit
	}
	return value
}

// storeSetting adds a setting to values, or refuses Patroni's key if validate rejects the value.
func (t *translator) storeSetting(
	values fsm.SettingValues, validate func(setting, value string) error, key, setting, value string,
) {
	if value == "" {
		return
	}
	if err := validate(setting, value); err != nil {
		t.setVerdict(key, Refused, "%v", err)
	} else {
		values[setting] = value
	}
}

func (t *translator) translateSlots() {
	slots := map[string]fsm.Slot{}
	for key := range t.dynamic.Section("slots") {
		name, _, _ := strings.Cut(key, ".")
		c := t.dynamic.Section("slots." + name)
		slot := fsm.Slot{Name: name, Type: fsm.Physical}
		if c["type"] != "physical" && c["database"] != "" {
			slot.Type = fsm.Logical
			slot.Database = c["database"]
			slot.Plugin = c["plugin"]
		}
		if err := slot.Check(); err != nil {
			t.setVerdict("slots."+name, Refused, "%v", err)
		} else {
			slots[name] = slot
		}
	}
	for _, name := range slices.Sorted(maps.Keys(slots)) {
		t.Policy.Slots = append(t.Policy.Slots, slots[name])
	}
}
