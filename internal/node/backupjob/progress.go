package backupjob

import (
	"context"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/rebuild"
)

// trackRestoreProgress makes a restore report its progress: first the size of the directories that the tool fills, then
// the amount of WAL fetched. The position of the recovery target is not known in advance, so the total is the end of
// the archive. Call stop when the restore has ended.
func (jobs *Runner) trackRestoreProgress(
	p *rebuild.RestoreSpec, from fsm.Backup, end fsm.LSN, stepPrefix string,
) (stop func()) {
	unpack, stopWAL := p.Unpack, func() {}
	var measureWAL func(step string)
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		restored := jobs.newProgressMeter(stepPrefix + "restoring backup")
		stopUnpack := jobs.pg.Data.WatchUnpack(ctx, dir, spaces, func(size int64) { restored(size, from.Size) })
		err := unpack(ctx, dir, wal, spaces)
		stopUnpack()
		measureWAL = func(step string) {
			stopWAL()
			jobs.Archiver.Fetched()
			at, fetched := from.Start, jobs.newProgressMeter(stepPrefix+step)
			stopWAL = datadir.PollUntilStopped(ctx, func(context.Context) {
				at = max(at, jobs.Archiver.Fetched())
				fetched(int64(at-from.Start), int64(max(end, at)-from.Start))
			})
		}
		measureWAL("reading WAL")
		return err
	}
	p.BeforeReplay = func() { measureWAL("replaying WAL") }
	return func() { stopWAL() }
}
