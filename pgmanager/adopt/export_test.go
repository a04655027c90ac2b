package adopt

// These names let the external tests, which need a whole server, reach the package's internals.

var (
	FindSocket   = (*Adopter).findSocket
	FindTLSFiles = (*Adopter).findTLSFiles
)
