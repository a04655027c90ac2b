package backupjob

import (
	"context"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/rebuild"
)

// trackRestoreProgress adds progress reporting to the restore specification p. The restore then reports the bytes
// unpacked from the backup, and afterwards the bytes of WAL fetched. The LSN of the recovery target is not known in
// advance, so the total amount of WAL is estimated from archiveEnd, the end of the archived WAL. Call the returned
// function when the restore has ended.
func (jobs *Runner) trackRestoreProgress(
	p *rebuild.RestoreSpec, source fsm.Backup, archiveEnd fsm.LSN, stepPrefix string,
) (stop func()) {
	unpack, stopWAL := p.Unpack, func() {}
	var measureWAL func(step string)
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		restored := jobs.newProgressMeter(stepPrefix + "restoring backup")
		stopUnpack := jobs.pg.Data.WatchUnpack(ctx, dir, spaces, func(size int64) { restored(size, source.Size) })
		err := unpack(ctx, dir, wal, spaces)
		stopUnpack()
		measureWAL = func(step string) {
			stopWAL()
			jobs.Archiver.TakeFetchedLSN()
			at, fetched := source.Start, jobs.newProgressMeter(stepPrefix+step)
			stopWAL = datadir.PollUntilStopped(ctx, func(context.Context) {
				if err := jobs.Archiver.FetchError(); err != nil {
					jobs.reportStep(stepPrefix + step + ": retrying after an error: " + err.Error())
					return
				}
				at = max(at, jobs.Archiver.TakeFetchedLSN())
				fetched(int64(at-source.Start), int64(max(archiveEnd, at)-source.Start))
			})
		}
		measureWAL("reading WAL")
		return err
	}
	p.BeforeReplay = func() { measureWAL("replaying WAL") }
	return func() { stopWAL() }
}
