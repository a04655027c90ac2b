package ops

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// recordingClient permits and accepts every command.
type recordingClient struct {
	Client
	commands []fsm.Command
}

func (*recordingClient) Send(context.Context, fsm.Node, *rpc.Method, any, any) error { return nil }

func (c *recordingClient) Submit(_ context.Context, command fsm.Command) (fsm.Result, error) {
	c.commands = append(c.commands, command)
	return fsm.Result{OK: true}, nil
}

func TestConfigureSubmitsOneCommand(t *testing.T) {
	slot := fsm.SlotPut{Group: 1, Slot: fsm.Slot{Name: "archive", Type: fsm.Physical}}
	set := fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"strict": "true"}}
	both := fsm.ConfigChange{Group: &set, SlotPuts: []fsm.SlotPut{slot}}
	for name, tc := range map[string]struct {
		change fsm.ConfigChange
		want   []fsm.Command
	}{
		"no part":   {},
		"one part":  {fsm.ConfigChange{Group: &set}, []fsm.Command{set}},
		"two parts": {both, []fsm.Command{both}},
	} {
		client := &recordingClient{}
		_, err := (&Runner{Client: client}).Configure(t.Context(), viewtest.Status(viewtest.Coord1), ConfigOptions{
			NoWait: true, Edit: func(*fsm.State) (fsm.ConfigChange, error) { return tc.change, nil },
		})
		require.NoError(t, err, name)
		require.True(t, reflect.DeepEqual(client.commands, tc.want), "%s: %+v", name, tc.want)
	}
}

func TestChangeGroupSettingsSubmitsInTheCallersName(t *testing.T) {
	client, by := &recordingClient{}, fsm.Author{Name: "anna"}
	set := fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"strict": "true"}}
	err := (&Runner{Client: client, By: by}).ChangeGroupSettings(t.Context(), viewtest.Status(viewtest.Coord1), set)
	set.By = by
	require.NoError(t, err)
	require.True(t, reflect.DeepEqual(client.commands, []fsm.Command{set}), set)
}

func TestSwitchToCertificatesNeedsAllAgents(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	st.State.Cluster.Settings.PostgresTLS = fsm.LinksOff
	put := fsm.SettingsPut{Settings: st.State.Cluster.Settings}
	put.Settings.PostgresTLS = fsm.LinksBoth
	configure := func() error {
		_, err := (&Runner{Client: &recordingClient{}}).Configure(t.Context(), st, ConfigOptions{
			NoWait: true,
			Edit:   func(*fsm.State) (fsm.ConfigChange, error) { return fsm.ConfigChange{Settings: &put}, nil },
		})
		return err
	}
	require.NoError(t, configure())
	st.SinceKeepalive[viewtest.Work1] = time.Minute
	require.ErrorContains(t, configure(), "is down")
}
