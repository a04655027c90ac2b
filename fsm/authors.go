package fsm

import (
	"fmt"
	"maps"
	"time"
)

// Author is who last set a setting.
type Author struct {
	By string    `json:"by"`
	At time.Time `json:"at"`
}

// GroupKey is the key of a group's setting in State.Authors.
func GroupKey(g GroupID, key string) string { return fmt.Sprintf("%d/%s", g, key) }

// sign records the author of settings. A change that Matriarch makes by itself has no author.
func (e transition) sign(by string, keys ...string) {
	if by == "" || len(keys) == 0 {
		return
	}
	all := map[string]Author{}
	maps.Copy(all, e.Authors)
	for _, key := range keys {
		all[key] = Author{by, e.at}
	}
	e.Authors = all
}

// keys are the settings that the command names, in no order.
func (c GroupSet) keys() (out []string) {
	for key, set := range map[string]bool{
		"mode": c.Mode != "", "automatic_failover": c.Paused != nil, "early_failover": c.Early != nil, "failover_on_sick": c.Sick != nil, "strict": c.Strict != nil,
		"synchronous_node_count": c.SyncCount != nil, "maximum_lag_on_syncnode": c.SyncLag != nil, "failsafe": c.Failsafe != nil, "on_crash": c.Stay != nil,
	} {
		if set {
			out = append(out, GroupKey(c.Group, key))
		}
	}
	return out
}
