package rebuild

// These names let the external tests, which need a whole server, reach the package's internals.

var CheckSourceReadable = (*Cloner).checkSourceReadable
var Poll = poll
var SetWALAside = (*Rewinder).setWALAside
