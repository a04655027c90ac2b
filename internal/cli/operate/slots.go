package operate

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/ops"
	"matriarch/internal/progress"
	"matriarch/internal/tty"
	"matriarch/internal/view"
)

func slotsCommand(f *cmdutil.Factory) *cli.Command {
	group := &cli.IntFlag{
		Name: "group", Aliases: []string{"g"}, Usage: "of this `GROUP`; without it: 0, the coordinator",
	}
	owningGroup := &cli.IntFlag{
		Name: "group", Aliases: []string{"g"}, Usage: "of this `GROUP`; without it: the only one that has it",
	}
	return &cli.Command{
		Name: "slots", Usage: "show and change replication slots that survive a failover",
		Description: "A permanent slot is made on the current primary of its group and kept on the standbys. " +
			"Slots of the members and of Citus are none of these; any other\n" +
			"slot is left alone.\nExample:\n" +
			"   matriarch slots add cdc --type logical --database app --plugin pgoutput\n   matriarch slots list",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "show all slots of every primary and standby that answers",
				Description: "Example:\n   matriarch slots list --output json",
				Action:      f.ClusterAction(listSlots),
				Flags:       []cli.Flag{cmdutil.GridFlag(slotHeader)},
			},
			{
				Name: "add", Usage: "make a slot permanent", ArgsUsage: "NAME",
				Description: "Example:\n   matriarch slots add archive --type physical --group 1",
				Flags: []cli.Flag{
					group,
					&cli.StringFlag{Name: "type", Usage: "physical or logical", Value: string(fsm.Physical)},
					cmdutil.StringFlag("database", "`DATABASE` of a logical slot"),
					cmdutil.StringFlag("plugin", "output `PLUGIN` of a logical slot, for instance pgoutput"),
					cmdutil.DurationFlag("wait", "how long to wait until it is there", 15*time.Second),
				},
				Action: f.Action(addSlot),
			},
			{
				Name: "drop", Usage: "drop a permanent slot everywhere, once no client uses it", ArgsUsage: "NAME",
				Description: "Example:\n   matriarch slots drop archive --group 1",
				Flags:       []cli.Flag{owningGroup},
				Action:      f.ClusterAction(dropSlot),
			},
			slotResetCommand(f, owningGroup),
		},
	}
}

func addSlot(c *cli.Context, f *cmdutil.Factory) error {
	g := fsm.GroupID(c.Int("group"))
	s := fsm.Slot{
		Name: c.Args().First(), Type: fsm.SlotType(c.String("type")), Database: c.String("database"),
		Plugin: c.String("plugin"),
	}
	if err := s.Check(); err != nil {
		return cmdutil.Usagef("%v", err)
	}
	if err := f.Connect(); err != nil {
		return err
	}
	if err := f.Ops.AddSlot(c.Context, g, s, c.Duration("wait")); err != nil {
		return f.PrefixError(err)
	}
	return f.Done("slot %s is permanent in group %d", s, g)
}

func dropSlot(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	id, s, err := findSlot(c, st.State)
	if err != nil {
		return err
	}
	drop := fsm.SlotDrop{Group: id, Name: s.Name}
	effect := fmt.Sprintf("Replication slot %s is dropped on the primary and on all standbys, as soon as no client "+
		"uses it. Changes that its consumer has not read are lost.", s.Name)
	if err := f.StopIfDryRun(c.Context, effect, drop); err != nil {
		return f.PrefixError(err)
	}
	return f.Apply(c.Context, drop, "slot %s of group %d is dropped once no client uses it", s.Name, id)
}

// findSlot returns the permanent replication slot that the command's first argument names, and the slot's group.
// Without --group, it is an error if several groups have a slot of that name.
func findSlot(c *cli.Context, s *fsm.State) (g fsm.GroupID, slot fsm.Slot, err error) {
	name, group, found := c.Args().First(), cmdutil.Group(c), 0
	for _, id := range s.GroupIDs() {
		for _, x := range s.Groups[id].Slots {
			if x.Name == name && !x.Dropped && (group == nil || id == *group) {
				g, slot = id, x
				found++
			}
		}
	}
	switch {
	case found > 1:
		return g, slot, cmdutil.Usagef("%s is a slot of %d groups: say which with --group", name, found)
	case found == 0:
		return g, slot, fmt.Errorf("slots %s: %s is not a permanent slot here: "+
			"'matriarch slots list' shows which there are", c.Command.Name, name)
	}
	return g, slot, nil
}

// slotRow is a row of "matriarch slots list": one replication slot on one server.
type slotRow struct {
	Group fsm.GroupID `json:"group"`
	Node  string      `json:"node"`
	Role  string      `json:"role"`
	// Kind is "member", "permanent", "citus" or "other". It is "missing" for a permanent slot that does not exist.
	Kind string `json:"kind"`
	decide.ObservedSlot

	// Unsafe is set if the slot's consumer may have skipped changes after a failover.
	Unsafe *fsm.SlotFork `json:"unsafe,omitempty"`
}

func newSlotRow(g fsm.Group, m view.Member, kind string, s decide.ObservedSlot) slotRow {
	row := slotRow{Group: g.ID, Node: m.Name, Role: m.Role, Kind: kind, ObservedSlot: s}
	for _, permanent := range g.Slots {
		if permanent.Name == s.Name && permanent.IsUnsafe() {
			row.Unsafe = permanent.Unsafe
		}
	}
	return row
}

type slotView struct {
	Slots []slotRow `json:"slots"`
	Notes []string  `json:"notes,omitempty"`
}

func listSlots(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	v := fetchSlots(c.Context, f.Client, st)
	return f.Print(v, v.render)
}

func fetchSlots(ctx context.Context, cl cmdutil.Client, st view.Status) slotView {
	v := slotView{Slots: []slotRow{}}
	for _, m := range view.Members(st) {
		g := st.State.Groups[m.Group]
		own, err := cl.StatusOf(ctx, st.State.Nodes[m.ID])
		if err == nil && own.Self == nil {
			err = errors.New("it has decided nothing yet")
		}
		if err != nil {
			v.Notes = append(v.Notes, fmt.Sprintf("%s: %v", m.Name, err))
			continue
		}
		here := map[string]bool{}
		for _, s := range own.Self.Slots {
			here[s.Name] = true
			v.Slots = append(v.Slots, newSlotRow(g, m, view.SlotKind(g, s.Name), s))
		}
		for _, s := range g.Slots {
			if m.Role == view.RolePrimary && !here[s.Name] && !s.Dropped {
				missing := decide.ObservedSlot{Name: s.Name, Type: s.Type, Database: s.Database, Plugin: s.Plugin}
				v.Slots = append(v.Slots, newSlotRow(g, m, "missing", missing))
			}
		}
		if m.Slots != "" {
			v.Notes = append(v.Notes, m.Name+": "+m.Slots)
		}
	}
	for _, id := range st.State.GroupIDs() {
		label := st.State.Label(id)
		for _, s := range st.State.Groups[id].Slots {
			if s.IsUnsafe() {
				v.Notes = append(v.Notes, view.UnsafeSlotText(label, s)+"; "+view.UnsafeSlotHint(label, s))
			}
		}
	}
	return v
}

var slotHeader = []string{"Group", "Member", "Slot", "Kind", "Type", "Database", "Plugin", "In use", "WAL", "Kept"}

func (v slotView) render(w tty.Stream) {
	var rows [][]string
	for _, s := range v.Slots {
		if s.Unsafe != nil {
			s.Kind += ", unsafe"
		}
		rows = append(rows, []string{
			strconv.Itoa(int(s.Group)), s.Node, s.Name, s.Kind, string(s.Type), s.Database, s.Plugin,
			render.YesNo(s.Active), s.WALStatus, progress.Size(s.Retained),
		})
	}
	render.Grid(w, slotHeader, rows, "Group", "Kept")
	for _, n := range v.Notes {
		fmt.Fprintf(w, "- %s\n", n)
	}
}

func slotResetCommand(f *cmdutil.Factory, group cli.Flag) *cli.Command {
	return &cli.Command{
		Name: "reset", ArgsUsage: "NAME",
		Usage: "create a lost or unsafe logical slot again; its consumer has to copy the data again",
		Description: "Matriarch does not create a logical slot again by itself, because its consumer would silently " +
			"miss changes.\nAn unsafe slot is dropped first, so stop its consumer. " +
			"See 'matriarch runbook unsafe-slot'.\n" +
			"Example:\n   matriarch slots reset cdc",
		Flags: []cli.Flag{
			group,
			cmdutil.BoolFlag("keep", "only clear the report: the consumer of the unsafe slot was not ahead"),
			cmdutil.DurationFlag("wait", "how long to wait for the new slot", 30*time.Second),
		},
		Action: f.ClusterAction(resetSlot),
	}
}

func resetSlot(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	id, s, err := findSlot(c, st.State)
	if err != nil {
		return err
	}
	o := ops.SlotResetOptions{Group: id, Slot: s, Keep: c.Bool("keep"), Timeout: c.Duration("wait")}
	if f.DryRun {
		return f.PrefixError(dryRunSlotReset(c.Context, f, st.State, o))
	}
	switch err := ops.ResetSlot(c.Context, f.Ops, st.State, o); {
	case err != nil:
		return f.PrefixError(err)
	case o.Keep:
		return f.Done("slot %s of group %d is kept, and is no longer reported as unsafe", s.Name, id)
	case !s.IsUnsafe():
		return f.Done("slot %s of group %d is made again where it is lost", s.Name, id)
	}
	return f.Done("slot %s of group %d was created again: now copy the consumer's data again", s.Name, id)
}

func dryRunSlotReset(ctx context.Context, f *cmdutil.Factory, s *fsm.State, o ops.SlotResetOptions) error {
	command, err := ops.PlanSlotReset(ctx, f.Ops, s, o)
	if err != nil {
		return err
	}
	effect := "is created again if it is lost. Its consumer must then copy the data again."
	if o.Keep {
		effect = "is kept, and is no longer reported as unsafe."
	} else if o.Slot.IsUnsafe() {
		effect = "is dropped and created again. Its consumer must then copy the data again."
	}
	return f.StopIfDryRun(ctx, "Replication slot "+o.Slot.Name+" "+effect, command)
}
