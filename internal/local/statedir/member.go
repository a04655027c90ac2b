package statedir

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/util/version"
)

// Member builds a node's record for the replicated state from its configuration file. It leaves the fields Settings and
// Proxy for the running node to fill in.
func Member(cfg config.Config, id fsm.NodeID) fsm.Node {
	t := cfg.Node.Tags
	n := fsm.Node{
		ID: id, Name: cfg.Node.Name, Group: fsm.NoGroup, Peer: cfg.Advertise, API: cfg.API.Advertise,
		Zone: cfg.Node.Zone, Version: version.Number, Protocol: fsm.Protocol, Tags: fsm.Tags{User: t.User},
		Site: fsm.SiteNamed(cfg.Node.Site),
	}
	if cfg.Node.Arbiter {
		return n
	}
	n.Group, n.Postgres = fsm.GroupID(cfg.Node.Group), cfg.PostgreSQL.Advertise
	n.SourceIPs = append(n.SourceIPs, cfg.SourceAddresses...) // An empty list stays nil, as it is after decoding.
	n.Tags = fsm.Tags{
		NoFailover: t.NoFailover || t.FailoverPriority == 0, NoSync: t.NoSync || t.NoStream,
		NoLoadBalance: t.NoLoadBalance, CloneFrom: t.CloneFrom, ReplicateFrom: t.ReplicateFrom, NoStream: t.NoStream,
		FailoverPriority: t.FailoverPriority, SyncPriority: t.SyncPriority, User: t.User,
	}
	return n
}

// HBASetting is the key for a node's pg_hba.conf lines in the map of setting digests that the node reports.
const HBASetting = "postgresql.hba"

// DigestSettings returns a short HMAC of each configured PostgreSQL parameter and of the pg_hba.conf lines, so that
// nodes can compare their settings without revealing the values. The argument secret is the HMAC key, and the result
// keyID identifies that key. Digests are comparable only if all database nodes pass the same secret. A plain hash would
// not do, because a read-only user or an arbiter could test guesses of a password against it.
func DigestSettings(p config.PostgreSQL, secret string) (digests map[string]string, keyID string) {
	digest := func(text string) string {
		mac := hmac.New(sha256.New, []byte(secret))
		mac.Write([]byte("matriarch settings\x00" + text))
		return hex.EncodeToString(mac.Sum(nil)[:4])
	}
	out := map[string]string{}
	add := func(name, v string) { out[name] = digest(name + "=" + v) }
	for name, v := range p.Parameters {
		add(strings.ToLower(name), v)
	}
	// This entry is always present, so an empty map means that the node has not reported its settings.
	add(HBASetting, strings.Join(p.HBA, "\n"))
	return out, digest("")
}
