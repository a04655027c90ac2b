package backupjob

import (
	"context"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/rebuild"
)

// measurePast makes a restored copy report its progress: the size of its folders while the tool fills them, then the WAL that it has
// fetched. Where a target lies in the WAL is not known beforehand, so that counts up to the end of the archive. Call stop when the copy ends.
func (n *Runner) measurePast(p *rebuild.RestoreSpec, from fsm.Backup, end fsm.LSN, doing string) (stop func()) {
	unpack, stopWAL := p.Unpack, func() {}
	var measureWAL func(step string)
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		restored := n.measured(doing + "restoring backup")
		stopUnpack := n.pg.Data.WatchUnpack(ctx, dir, spaces, func(size int64) { restored(size, from.Size) })
		err := unpack(ctx, dir, wal, spaces)
		stopUnpack()
		measureWAL = func(step string) {
			stopWAL()
			n.Archiver.Fetched()
			at, fetched := from.Start, n.measured(doing+step)
			stopWAL = datadir.PollUntilStopped(ctx, func(context.Context) {
				at = max(at, n.Archiver.Fetched())
				fetched(int64(at-from.Start), int64(max(end, at)-from.Start))
			})
		}
		measureWAL("reading WAL")
		return err
	}
	p.BeforeReplay = func() { measureWAL("replaying WAL") }
	return func() { stopWAL() }
}
