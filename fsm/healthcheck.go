package fsm

import "time"

// HealthCheck is the result of one health check. The check opens a new session. If a primary's commits may hang, it
// also flushes a WAL record, without waiting for a standby.
type HealthCheck struct {
	Failed    bool
	Connected bool   // Connected means that the session was established.
	Code      string // Code is the SQLSTATE of PostgreSQL's error, if any.
	Errno     string // Errno names a system error, such as ENOSPC or ECONNREFUSED.
	// Text is the error message of a failed check.
	Text string
	// IsLockTableFull means that the check has failed because other sessions hold too many locks.
	IsLockTableFull bool
}

// ServerActivity holds the signs that distinguish a slow health check from a hung one.
type ServerActivity struct {
	Flushed           LSN    // how far the server has flushed its WAL, or 0
	WALDiskWrites     uint64 // the number of writes that the disk of pg_wal has completed
	CheckedDiskWrites uint64 // the same for the disk whose file system is being checked
	IsWaitingForDisk  bool   // A process of the server waits for a disk.
	IsCheckingWALDisk bool   // The check of the file systems is flushing a block beside the WAL.
	IsWaitingForLock  bool   // The health check waits for another session's lock.

	PostmasterWakeups          uint64 // grows when the postmaster handles an event, such as a new connection
	IsPostmasterRunnable       bool
	IsPostmasterWaitingForDisk bool
	NewBackends                []BackendActivity // the postmaster's children of the last minutes
}

// BackendActivity holds the signs that one child of the postmaster works.
type BackendActivity struct {
	PID     int
	Age     time.Duration
	Wakeups uint64
	IsBusy  bool // The process runs, or waits for a processor or a disk.
}

// Disk is the result of checking one file system.
type Disk struct {
	Path     string
	Free     int64 // Free is the number of bytes available to PostgreSQL's user.
	Inodes   int64 // Inodes is the number of free inodes, or -1 if there is no limit.
	ReadOnly bool
	// IsForTablespaces means that the file system has neither the data directory nor pg_wal.
	IsForTablespaces bool

	Errno string // Errno names the error with which the check failed.
}
