package pgmanager

import "time"

// These declarations export internals of the package to its external tests, which run a real server.

func (d *lossDetector) CheckpointWrite() chan struct{} { return d.checkpointWrite }

func (d *lossDetector) FlushWrite() chan struct{} { return d.flushWrite }

func (pg *Instance) Loss() *lossDetector { return pg.loss }

func PlanPadding(segmentEnd int64) (nextStep func(position int64, elapsed time.Duration) int64) {
	return (&padding{segmentEnd: segmentEnd}).nextStep
}

const ReplicationProbeName = replicationProbeName

var (
	DirectoryIdentity = (*lossDetector).directoryIdentity
	HasAllWAL         = Observation.hasAllWAL
	ObserveSQL        = observeSQL
	ReserveWALSender  = (*Server).reserveWALSender
)

const (
	TerminateSQL     = terminateSQL
	LargestLockerSQL = largestLockerSQL
)
