package unlogged

import (
	"sync"
	"time"
)

// These declarations export internals of the package to its external tests, which run a real server.

func (r *Relations) Listing() chan struct{} { return r.listing }

func (r *Relations) Mu() *sync.Mutex { return &r.mu }

func (r *Relations) SetRebuildTurn(d time.Duration) { r.rebuildTurn = d }

const PreservedName = preservedName
