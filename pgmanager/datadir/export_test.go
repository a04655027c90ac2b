package datadir

// These declarations export internals of the package to its external tests, which run a real server.

const AsideMark = setAsideInfix

var (
	ExamineDisks = (*Dir).examineDisks
	Locate       = locate
	SumPerDisk   = (*Dir).sumPerDisk
	WriteNote    = (*Dir).writeNote
)
