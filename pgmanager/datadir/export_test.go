package datadir

// These names let the external tests, which need a whole server, reach the package's internals.

const AsideMark = setAsideInfix

var (
	Locate     = locate
	SumPerDisk = (*Dir).sumPerDisk
	WriteNote  = (*Dir).writeNote
)
