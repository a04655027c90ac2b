package fsm

// Trial is one new session, which on a primary writes a record through the log and makes it durable here. No standby is waited for.
type Trial struct {
	Failed    bool
	Connected bool   // the session was there
	Code      string // SQLSTATE of what PostgreSQL said, if it said something
	Errno     string // name of the system's error, if that was it: ENOSPC, EIO, ECONNREFUSED
	Text      string
}

// Disk is one file system.
type Disk struct {
	Path     string
	Free     int64  // bytes for PostgreSQL's user
	Inodes   int64  // files that may still be made; -1: no limit
	ReadOnly bool   // the kernel writes nothing to it
	Errno    string // of the look at it
}
