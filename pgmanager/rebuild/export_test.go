package rebuild

// These names let the external tests, which need a whole server, reach the package's internals.

var (
	CheckSourceReadable = (*Cloner).checkSourceReadable
	RetryDelays         = retryDelays
	SetWALAside         = (*Rewinder).setWALAside
)
