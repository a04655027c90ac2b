package pgmanager

// These names let the external tests, which need a whole server, reach the package's internals.

func (d *lossDetector) CheckpointWrite() chan struct{} { return d.checkpointWrite }

func (d *lossDetector) FlushWrite() chan struct{} { return d.flushWrite }

func (pg *Instance) Loss() *lossDetector { return pg.loss }

const ReplicationProbeName = replicationProbeName

var (
	DirectoryIdentity = (*lossDetector).directoryIdentity
	HasAllWAL         = Observation.hasAllWAL
	ObserveSQL        = observeSQL
	ReserveWALSender  = (*Server).reserveWALSender
)
