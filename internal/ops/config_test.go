package ops

import (
	"context"
	"reflect"
	"testing"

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

func TestConfigureSubmitsGroupSettingsFirstAndInTheCallersName(t *testing.T) {
	client, by := &recordingClient{}, fsm.Author{Name: "anna"}
	slot := fsm.SlotPut{Group: 1, Slot: fsm.Slot{Name: "archive", Type: fsm.Physical}}
	set := fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"strict": "true"}}
	r := &Runner{Client: client, By: by}
	_, err := r.Configure(t.Context(), viewtest.Status(viewtest.Coord1), ConfigOptions{
		NoWait: true,
		Edit:   func(*fsm.State) ([]fsm.Command, error) { return []fsm.Command{slot, set}, nil },
	})
	set.By = by
	if want := []fsm.Command{set, slot}; err != nil || !reflect.DeepEqual(client.commands, want) {
		t.Errorf("submitted %+v, want %+v: %v", client.commands, want, err)
	}
}
