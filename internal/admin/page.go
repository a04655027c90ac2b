package admin

import (
	"context"
	"fmt"
	"strconv"

	"matriarch/fsm"
)

// CallPage asks a node for a code that logs in to its web page once.
const CallPage = "page"

// PageRequest says who wants to log in.
type PageRequest struct {
	By   string `json:"by"`
	User bool   `json:"user,omitempty"` // By is a user, whose role counts; else an account on a node
}

// PageLink is the way in.
type PageLink struct {
	URL         string `json:"url"` // of the login form
	Code        string `json:"code"`
	Fingerprint string `json:"sha256"` // of the certificate that the browser is shown
	Writes      bool   `json:"writes"` // the node offers actions
}

// Page asks a node for a login code.
func (c *Client) Page(ctx context.Context, n fsm.Node, by string) (link PageLink, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := c.call(ctx, c.addr(n), string(n.ID), CallPage, PageRequest{By: by}, &link); err != nil {
		return link, fmt.Errorf("ask %s for a login code: %w", n.Name, err)
	}
	return link, nil
}

// Policy lists a group's settings as keys and values that SetPolicy takes.
func Policy(g fsm.Group) [][2]string {
	onCrash := "failover"
	if g.Stay {
		onCrash = "stay"
	}
	return [][2]string{
		{"mode", string(g.Mode)},
		{"strict", strconv.FormatBool(g.Strict)},
		{"synchronous_node_count", strconv.Itoa(g.Confirmers())},
		{"maximum_lag_on_syncnode", FormatBytes(g.SyncLag)},
		{"automatic_failover", strconv.FormatBool(!g.Paused)},
		{"early_failover", strconv.FormatBool(!g.NoEarly)},
		{"failover_on_sick", strconv.FormatBool(!g.NoSick)},
		{"failsafe", strconv.FormatBool(g.Failsafe)},
		{"on_crash", onCrash},
	}
}

// keyed names the settings that a command changes, so that the state can keep who changed each.
func keyed(s *fsm.State, c fsm.SettingsPut) fsm.SettingsPut {
	c.Keys = nil
	for _, x := range ClusterSettings() {
		if s != nil && c.By != "" && x.Get(s.Cluster.Settings) != x.Get(c.Settings) {
			c.Keys = append(c.Keys, x.Key)
		}
	}
	return c
}
