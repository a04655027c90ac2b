package pgadapter

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/local/serverconfig"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// placeholderStandby is an application name that no standby has. In synchronous_standby_names it makes every commit
// wait.
const placeholderStandby = "m_nobody"

var accessPhases = map[decide.Phase]pgformat.Phase{
	decide.Closed: pgformat.Closed, decide.Members: pgformat.Members, decide.Open: pgformat.Open,
}

// prepareSettings translates c into PostgreSQL's settings, and prepares the files that those settings depend on.
func (cf *Configurator) prepareSettings(t agent.Topology, c decide.Conf) (settings.Desired, error) {
	var members []string
	for _, n := range t.Members {
		members = append(members, n.SourceAddresses()...)
	}
	major := cf.pg.Host.Tools().Version.Major()
	s := settings.Desired{
		Phase: accessPhases[c.Phase], SyncNames: syncNames(t, c), Databases: len(t.Databases),
		Security: pgformat.Security(t.Security), Nodes: hbaHosts(members), Standbys: hbaHosts(members),
		Cluster: serverconfig.ClusterParameters(t.Parameters), Fetch: c.FetchFromArchive,
		Parameters: logicalSlotParameters(t, c, major), SlotSync: c.HasLogicalSlots && hasFailoverSlots(major),
		LinkGeneration: c.ReconnectGeneration, StaysStandby: staysStandby(t, c),
		ExpectsClients: serverconfig.ExpectsClients(t.Group.ID),
	}
	// The running server may be older than its programs, and would reject a parameter that only they have.
	version := cmp.Or(pgformat.Version(cf.runningVersion.Load()), cf.pg.Host.Tools().Version)
	s.LimitsPlugins = version.HasPluginsSetting()
	s.Cluster.ClosedByDefault = t.ClosedByDefault
	s.Cluster.BackupTool = t.Backups.Tool
	s.Cluster.Node = t.Self
	s.Cluster.Incarnation = t.Incarnation
	s.Cluster.Index = t.Index
	if cf.pg.Host.Citus {
		s.Nodes = hbaHosts(strings.Fields(t.Addresses))
	}
	if c.Upstream == "" {
		if !c.Epoch.IsZero() { // The server is about to be promoted, and clients wait for the rest of its replay.
			if err := cf.pg.WAL.ReserveTimelines(decide.ReservedTimelines(t.Group)); err != nil {
				return s, err
			}
			s.Parameters = mergeParameters(pgformat.UndelayedReplay, s.Parameters)
		}
		return s, nil
	}
	if c.SkipsZeroFill {
		s.Parameters = mergeParameters(map[string]string{"wal_init_zero": "off"}, s.Parameters)
	}
	err := cf.pg.Unlogged.DiscardContents() // The upstream's WAL makes the preserved unlogged tables stale.
	s.NoStream = c.NoStream
	if err == nil && streamSource(c) != "" {
		s.Upstream, err = cf.prepareUpstream(t, c, s.SlotSync)
	}
	return s, err
}

// mergeParameters returns a new map, in which overrides take precedence. Only overrides may be nil.
func mergeParameters(base, overrides map[string]string) map[string]string {
	merged := maps.Clone(base)
	maps.Copy(merged, overrides)
	return merged
}

// staysStandby reports whether c is the configuration of a standby that neither the agent nor an operator is about to
// promote. Such a standby has no upstream just after its start, and during an election.
func staysStandby(t agent.Topology, c decide.Conf) bool {
	return !c.AsyncIfPromoted && !c.AwaitsPromotion &&
		(c.Upstream != "" || c.Epoch.IsZero() && t.Group.Lease.Holder != t.Self)
}

// prepareUpstream writes the walreceiver's password file, and returns the parameters for primary_conninfo and
// primary_slot_name.
func (cf *Configurator) prepareUpstream(t agent.Topology, c decide.Conf, syncsSlots bool) (*host.Upstream, error) {
	n, ok := t.Member(streamSource(c))
	if !ok {
		return nil, fmt.Errorf("cannot stream from node %s: it is neither the primary nor one of its standbys",
			streamSource(c))
	}
	self := t.ResolveNode(t.Self)
	up := &host.Upstream{
		AppName: pgformat.AppName(self, c.Epoch), Slot: pgformat.SlotName(self), Epoch: c.Epoch,
		Security: pgformat.Security(t.Security),
	}
	if c.Via != "" {
		up.Relay, up.Slot = true, pgformat.RelaySlotName(self, c.Epoch)
	} else if c.NoSlot && !c.FetchHistory {
		up.Slot = ""
	}
	if syncsSlots {
		up.Database = host.MaintenanceDB
	}
	var err error
	up.Host, up.Port, err = splitAddress(n.Postgres)
	if err != nil {
		return nil, err
	}
	up.FallbackIP = cf.names.LastKnownAddress(up.Host)
	up.PassFile, err = cf.pg.Credentials.WriteCredential(c.Epoch, up.Security)
	return up, err
}

// streamSource returns the member that primary_conninfo names, or "" if there is none.
func streamSource(c decide.Conf) fsm.NodeID {
	if c.NoStream && !c.FetchHistory {
		return ""
	}
	return cmp.Or(c.Via, c.Upstream)
}

// confFromConninfo returns the member and the epoch that a standby with this primary_conninfo follows.
func confFromConninfo(t agent.Topology, conninfo string) decide.Conf {
	values, err := pgformat.ParseConninfo(conninfo)
	if err != nil || values["host"] == "" {
		return decide.Conf{}
	}
	values["host"], _, _ = strings.Cut(values["host"], ",") // The second entry is for Upstream.FallbackIP.
	for _, n := range t.Members {
		host, port, err := splitAddress(n.Postgres)
		if err != nil || host != values["host"] || strconv.Itoa(port) != values["port"] {
			continue
		}
		c := decide.Conf{Upstream: n.ID}
		for _, g := range t.Group.Grants {
			if pgformat.AppName(t.ResolveNode(t.Self), g.Epoch) == values["application_name"] {
				c.Epoch = g.Epoch
				if values["target_session_attrs"] == "standby" {
					c.Upstream, c.Via = g.Holder, n.ID
				}
			}
		}
		return c
	}
	// The upstream is not a member of the group, so the agent will detach the standby from it.
	return decide.Conf{Upstream: fsm.NodeID(net.JoinHostPort(values["host"], values["port"]))}
}

// syncNames returns the value of synchronous_standby_names for c. On a standby the value is a placeholder that matches
// no server, so that commits block from the moment of a promotion. Setting the value at the promotion would be too
// late. Backends wait for standbys only after the checkpointer has seen a nonempty value, and a long checkpoint can
// delay that.
func syncNames(t agent.Topology, c decide.Conf) string {
	if c.AsyncIfPromoted {
		return ""
	}
	if isPrimary := c.Upstream == "" && !c.Epoch.IsZero(); !isPrimary {
		return pgformat.SyncNames(1, []string{placeholderStandby})
	}
	if inherited := c.InheritedSync; inherited != nil { // Each standby counts under its former and its new name.
		names := standbyNames(t, slices.Sorted(maps.Keys(inherited.Names)), c.Epoch)
		return pgformat.SyncNames(inherited.K, append(names, slices.Sorted(maps.Values(inherited.Names))...))
	}
	ids, render := c.Sync.S, pgformat.SyncNames
	if c.Order != nil {
		ids, render = c.Order, pgformat.FirstSyncNames
	}
	return render(c.Sync.K, standbyNames(t, ids, c.Epoch))
}

// standbyNames returns the application names under which the members stream from the primary of an epoch.
func standbyNames(t agent.Topology, ids []fsm.NodeID, e fsm.Epoch) []string {
	var names []string
	for _, id := range ids {
		names = append(names, pgformat.AppName(t.ResolveNode(id), e))
	}
	if len(names) == 0 { // With an empty list, commits would not wait, however many standbys are required.
		names = []string{placeholderStandby}
	}
	return names
}

// matchesSyncSet reports whether a value of synchronous_standby_names agrees with the synchronous standbys that the
// cluster state records for t.Group. While the set of synchronous standbys is being changed, both the old and the new
// set are accepted.
func matchesSyncSet(value string, t agent.Topology) bool {
	return slices.ContainsFunc(t.Group.Sync.Sets, func(p fsm.SyncSet) bool {
		return pgformat.SyncNamesMatch(value, p.K, standbyNames(t, p.S, t.Group.Epoch))
	})
}

// hasStandbyConf reports whether a promoted server still has its configuration decide.Conf.AwaitsPromotion, with which
// every commit waits.
func hasStandbyConf(t agent.Topology, o pgmanager.Observation) bool {
	return o.Conninfo != "" && o.SyncNames == syncNames(t, decide.Conf{})
}

// hbaHosts returns the distinct hosts of the addresses, in the form that pg_hba.conf needs.
func hbaHosts(addresses []string) []string {
	var hosts []string
	for _, address := range addresses {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			continue
		}
		if ip := net.ParseIP(host); ip.To4() != nil && ip.IsLoopback() {
			host = "127.0.0.0/8" // Nodes that share a machine may connect from any loopback address.
		}
		if !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// logicalSlotParameters returns the PostgreSQL parameters that synchronize logical slots to the standbys. On versions
// with failover slots, the primary also gets synchronized_standby_slots. A logical consumer then sees a commit only
// after every standby that could become primary has the commit.
func logicalSlotParameters(t agent.Topology, c decide.Conf, major int) map[string]string {
	if !c.HasLogicalSlots || c.NoStream || c.NoSlot || c.Phase == decide.Closed && c.Upstream == "" {
		return nil
	}
	parameters := map[string]string{}
	if c.Upstream != "" {
		parameters["hot_standby_feedback"] = "on"
	}
	switch {
	case !hasFailoverSlots(major):
	case c.Upstream != "":
		parameters["sync_replication_slots"] = "on"
	default:
		var slots []string
		for _, id := range c.Sync.S {
			slots = append(slots, pgformat.SlotName(t.ResolveNode(id)))
		}
		parameters["synchronized_standby_slots"] = strings.Join(slots, ", ")
	}
	return parameters
}

func hasFailoverSlots(major int) bool { return major*10000 >= fsm.FailoverSlotsVersion }
