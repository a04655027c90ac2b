package enroll

import (
	"fmt"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
)

// checkPreviousJoin detects a repeated join, which only renews the certificate. If the host has already joined this
// cluster, the function returns the node's ID and loads the existing configuration into cfg. If the host belongs to
// another cluster, it returns an error, so that the state of that cluster is never overwritten.
func checkPreviousJoin(h Host, opts JoinOptions, cfg *config.Config) (nodeID string, err error) {
	dir := statedir.Dir(cfg.StateDir)
	if !dir.Exists() {
		free, err := config.IsUnconfigured(h.ConfigFile)
		if err == nil && !free {
			err = message.Errorf("configuration file %s exists, but the state directory %s belongs to no cluster:"+
				"\nHINT: move the file away, or choose another path with --config", h.ConfigFile, dir)
		}
		return "", err
	}
	id, err := dir.Load()
	if err != nil {
		return "", err
	}
	if opts.Token.ClusterID != "" && id.ClusterID != opts.Token.ClusterID { // An invalid token names no cluster.
		return "", fmt.Errorf("this host is node %s of cluster %s; the token is for cluster %s: nothing was changed",
			id.Name, id.ClusterID, opts.Token.ClusterID)
	}
	// Manual edits are kept, except of the role names and citus.enabled.
	if old, err := statedir.LoadConfig(h.ConfigFile); err == nil {
		if opts.HasName && cfg.Node.Name != old.Node.Name || cfg.Node.Arbiter && !old.Node.Arbiter ||
			opts.Group != nil && (cfg.Node.Group != old.Node.Group || old.Node.Arbiter) {
			showsGroups := old.Citus.Enabled || cfg.Node.Group != old.Node.Group
			return "", message.Errorf("this host is already node %s and cannot become %s:"+
				"\nDETAIL: nothing was changed;"+
				"\nHINT: %s", DescribeNode(old.Node, showsGroups),
				strings.TrimSuffix(DescribeNode(cfg.Node, showsGroups), ","), suggestNewJoin(h.ConfigFile, old))
		}
		if cfg.Node.Site != "" && fsm.SiteNamed(cfg.Node.Site) != fsm.SiteNamed(old.Node.Site) {
			return "", message.Errorf("this host is already a node of site %s:\nHINT: %s",
				fsm.SiteNamed(old.Node.Site), suggestNewJoin(h.ConfigFile, old))
		}
		*cfg = old
	}
	return string(id.NodeID), nil
}

// suggestNewJoin says how a host with the files of a node joins as another node. The host may be a copy of a machine
// that still runs that node.
func suggestNewJoin(configFile string, old config.Config) string {
	return fmt.Sprintf("stop Matriarch on this host, move %s and %s away, and join again; if this host is a copy, "+
		"%s keeps running elsewhere, so remove that node only if 'matriarch status' then says that it is not "+
		"responding", old.StateDir, configFile, old.Node.Name)
}

// DescribeNode names a node as the subject of a sentence, with its group if that matters.
func DescribeNode(n config.Node, hasCitus bool) string {
	if n.Arbiter {
		return n.Name + ", an arbiter,"
	}
	if !hasCitus && n.Group == 0 {
		return n.Name
	}
	return fmt.Sprintf("%s of group %d", n.Name, n.Group)
}
