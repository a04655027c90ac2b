package host

import "sync/atomic"

// These declarations export internals of the package to its external tests, which run a real server.

func (h *Host) RunningPrograms() *atomic.Int32 { return &h.runningPrograms }

func (s *Sessions) Spare() chan spareSession { return s.spare }

const (
	AllInUse   = tooManyConnections
	FallbackDB = fallbackDB
	NoProcess  = noProcess
)

var (
	ConnConfig  = (*Sessions).connConfig
	SearchTools = searchTools
	TlsDir      = Config.tlsDir
)

func (s *Sessions) DropSpare() { s.dropSpare() }
