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
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/progress"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func slotsCommand(f *cmdutil.Factory) *cli.Command {
	group := &cli.IntFlag{
		Name: "group", Aliases: []string{"g"},
		Usage: "with Citus, the `GROUP` of the slot (default: 0, the coordinator)",
	}
	owningGroup := &cli.IntFlag{
		Name: "group", Aliases: []string{"g"},
		Usage: "with Citus, the `GROUP` of the slot (default: the only group that has the slot)",
	}
	return &cli.Command{
		Name: "slots", Usage: "show and change replication slots that survive a failover",
		Description: "The standbys keep copies of all logical slots, and of the permanent physical slots. Matriarch " +
			"creates a permanent slot on the primary.\nExample:\n   matriarch slots add cdc " +
			"--type logical --database app --plugin pgoutput\n   matriarch slots list",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "show the replication slots of all reachable servers",
				Description: "Example:\n   matriarch slots list --output json",
				Action:      f.ClusterAction(listSlots),
				Flags:       []cli.Flag{cmdutil.GridFlag(slotHeader)},
			},
			{
				Name: "add", Usage: "create a permanent slot, or make an existing slot permanent", ArgsUsage: "NAME",
				Description: "An existing slot needs only its name.\n" +
					"Example:\n   matriarch slots add archive --type physical",
				Flags: []cli.Flag{
					group,
					&cli.StringFlag{Name: "type", Usage: "physical or logical", Value: string(fsm.Physical)},
					cmdutil.StringFlag("database", "`DATABASE` of a logical slot"),
					cmdutil.StringFlag("plugin", "output `PLUGIN` of a logical slot, for instance pgoutput"),
					cmdutil.DurationFlag("wait", "how long to wait until the slot exists on the primary",
						15*time.Second),
				},
				Action: f.CheckedAction(checkNewSlot, addSlot),
			},
			{
				Name: "drop", Usage: "drop a permanent or unused slot everywhere, once no client uses it",
				ArgsUsage:   "NAME",
				Description: "Example:\n   matriarch slots drop archive",
				Flags:       []cli.Flag{owningGroup},
				Action:      f.ClusterAction(dropSlot),
			},
			slotResetCommand(f, owningGroup),
		},
	}
}

func readNewSlot(c *cli.Context) fsm.Slot {
	return fsm.Slot{
		Name: c.Args().First(), Type: fsm.SlotType(c.String("type")), Database: c.String("database"),
		Plugin: c.String("plugin"),
	}
}

func checkNewSlot(c *cli.Context) error {
	if err := errlist.Join(readNewSlot(c).Check()); err != nil {
		return cmdutil.Usagef("%v", err)
	}
	return nil
}

func addSlot(c *cli.Context, f *cmdutil.Factory, st view.Status, flagErr error) error {
	s, g := readNewSlot(c), cmdutil.GroupOrFirst(c, st.State)
	if flagErr != nil {
		_, groupErr := cmdutil.ViewGroup(st, &g)
		return errlist.Join(flagErr, groupErr)
	}
	if !c.IsSet("type") {
		s = findDefinition(c.Context, f, st.State, g, s)
	}
	if err := f.Ops.AddSlot(c.Context, g, s, c.Duration("wait")); err != nil {
		return err
	}
	p, _ := st.State.Primary(g)
	if s.Type == fsm.Logical && p.Report.PGVersion < fsm.FailoverSlotsVersion {
		f.Ops.Notifyf("each standby restarts to copy the slot, at most once a minute:" +
			"\nHINT: 'matriarch slots list' shows which standbys have it")
	}
	return f.Done("slot %s is now permanent%s", s, st.State.Label(g).In())
}

// findDefinition returns the definition of the primary's slot with the name of s, or s if there is no such slot.
func findDefinition(ctx context.Context, f *cmdutil.Factory, state *fsm.State, g fsm.GroupID, s fsm.Slot) fsm.Slot {
	if primary, isOpen := state.Primary(g); isOpen {
		if own, err := f.Client.StatusOf(ctx, primary); err == nil && own.Self != nil {
			for _, x := range own.Self.Slots {
				if x.Name == s.Name {
					return fsm.Slot{Name: x.Name, Type: x.Type, Database: x.Database, Plugin: x.Plugin}
				}
			}
		}
	}
	return s
}

func dropSlot(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	id, s, err := findSlot(c, st.State, true)
	if err != nil {
		return err
	}
	if st.State.MayDropOtherSlot(id, s.Name) {
		for _, row := range fetchSlots(c.Context, f.Client, st).Slots {
			if row.Group == id && row.Name == s.Name && row.Active {
				return message.Errorf("slot %s is in use on %s:"+
					"\nHINT: stop its consumer first, or make the slot permanent with 'matriarch slots add'",
					s.Name, row.Node)
			}
		}
	}
	drop := fsm.SlotDrop{Group: id, Name: s.Name}
	effect := fmt.Sprintf("Replication slot %s is dropped on the primary and on all standbys, as soon as no client "+
		"uses it. Changes that its consumer has not read are lost.", s.Name)
	if err := f.StopIfDryRun(c.Context, effect, drop); err != nil {
		return f.WrapOpsError(err)
	}
	return f.Apply(c.Context, drop, "slot %s%s will be dropped once no client uses it",
		s.Name, st.State.Label(id).Of())
}

// findSlot returns the permanent or unsafe slot that the command's first argument names, and the slot's group.
// Without --group, it is an error if several groups have a slot of that name. If acceptsUnused is true, the slot
// may also be an unused slot of another program.
func findSlot(c *cli.Context, s *fsm.State, acceptsUnused bool) (g fsm.GroupID, slot fsm.Slot, err error) {
	name := c.Args().First()
	group := cmdutil.Group(c)
	found := 0
	for _, id := range s.GroupIDs() {
		if acceptsUnused && (group == nil || id == *group) && s.MayDropOtherSlot(id, name) {
			g, slot = id, fsm.Slot{Name: name}
			found++
			continue
		}
		for _, x := range s.Groups[id].ListSlots() {
			isPermanent := view.SlotKind(s.Groups[id], name) == "permanent"
			if x.Name == name && (isPermanent || x.IsUnsafe()) && (group == nil || id == *group) {
				g, slot = id, x
				found++
			}
		}
	}
	switch {
	case found > 1:
		return g, slot, cmdutil.Usagef("slot %s exists in %d groups:\nHINT: choose one with --group", name, found)
	case found == 0:
		return g, slot, message.Errorf("permanent slot %s does not exist:\nHINT: see 'matriarch slots list'", name)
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
	for _, known := range g.ListSlots() {
		if known.Name == s.Name && known.IsUnsafe() {
			row.Unsafe = known.Unsafe
		}
	}
	return row
}

type slotView struct {
	Slots []slotRow `json:"slots"`
	Notes []string  `json:"notes,omitempty"`

	showsGroups bool
}

func listSlots(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	v := fetchSlots(c.Context, f.Client, st)
	return f.Print(v, v.render)
}

func fetchSlots(ctx context.Context, cl cmdutil.Client, st view.Status) slotView {
	v := slotView{Slots: []slotRow{}, showsGroups: st.State.ShowsGroups()}
	for _, m := range view.Members(st) {
		g := st.State.Groups[m.Group]
		own, err := cl.StatusOf(ctx, st.State.Nodes[m.ID])
		if err == nil && own.Self == nil {
			err = errors.New("the Matriarch agent is still starting")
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
		for _, s := range g.ListSlots() {
			if m.Role == view.RolePrimary && !here[s.Name] {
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
		for _, s := range st.State.Groups[id].ListSlots() {
			if s.IsUnsafe() {
				v.Notes = append(v.Notes, view.UnsafeSlotText(label, s)+"; "+view.UnsafeSlotHint(label, s))
			}
		}
	}
	return v
}

var slotHeader = []string{"Group", "Member", "Slot", "Kind", "Type", "Database", "Plugin", "In use", "WAL", "Retained"}

// slotColumnMinWidths has the terminal width below which a column is hidden, so that each slot fits on one line.
var slotColumnMinWidths = map[string]int{"Database": 130, "Plugin": 130, "Type": 110, "WAL": 95}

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
	columns := render.GridColumns(slotHeader, "Group", "Retained")
	for i, c := range columns {
		columns[i].MinWidth = slotColumnMinWidths[c.Header]
	}
	if !v.showsGroups && len(w.Columns) == 0 {
		columns = columns[1:]
	}
	w.Grid("", columns.For(w).Table(rows...), "Group")
	for _, n := range v.Notes {
		fmt.Fprintf(w, "- %s\n", n)
	}
}

func slotResetCommand(f *cmdutil.Factory, group cli.Flag) *cli.Command {
	return &cli.Command{
		Name: "reset", ArgsUsage: "NAME",
		Usage: "recreate a lost or unsafe logical slot; its consumer must then resynchronize its data",
		Description: "Matriarch does not create a logical slot again by itself, because its consumer would silently " +
			"miss changes.\nAn unsafe slot is dropped first, so stop its consumer. " +
			"See 'matriarch runbook unsafe-slot'.\n" +
			"Example:\n   matriarch slots reset cdc",
		Flags: []cli.Flag{
			group,
			cmdutil.BoolFlag("keep", "keep the unsafe slot and only clear the warning, if its consumer was not ahead "+
				"of the new primary"),
			cmdutil.DurationFlag("wait", "how long to wait for the new slot", 30*time.Second),
		},
		Action: f.ClusterAction(resetSlot),
	}
}

func resetSlot(c *cli.Context, f *cmdutil.Factory, st view.Status) error {
	id, s, err := findSlot(c, st.State, false)
	if err != nil {
		return err
	}
	o := ops.SlotResetOptions{Group: id, Slot: s, Keep: c.Bool("keep"), Timeout: c.Duration("wait")}
	if f.DryRun {
		return f.WrapOpsError(dryRunSlotReset(c.Context, f, st.State, o))
	}
	ofGroup := st.State.Label(id).Of()
	switch err := ops.ResetSlot(c.Context, f.Ops, st.State, o); {
	case err != nil:
		return f.WrapOpsError(err)
	case o.Keep:
		return f.Done("slot %s%s is kept, and is no longer reported as unsafe", s.Name, ofGroup)
	case !s.IsUnsafe():
		return f.Done("slot %s%s will be recreated if it is missing or invalidated", s.Name, ofGroup)
	}
	return f.Done("slot %s%s was recreated: now copy the consumer's data again", s.Name, ofGroup)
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
