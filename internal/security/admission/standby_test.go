package admission

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
)

func TestAdoptedStandbyRequiresChannelBinding(t *testing.T) {
	s := fsm.NewState()
	s.Cluster.Settings.PostgresTLS = fsm.LinksOff
	text, err := encodeUpstream(s, fsm.Node{Postgres: "db1:5432"})
	require.NoError(t, err)
	var upstream host.Upstream
	require.NoError(t, json.Unmarshal(text, &upstream))
	require.Contains(t, host.Config{TLS: true}.PrimaryConninfo(upstream), "channel_binding")
}
