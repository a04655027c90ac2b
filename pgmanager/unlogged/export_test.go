package unlogged

import "sync"

// These names let the external tests, which need a whole server, reach the package's internals.

func (r *Relations) Listing() chan struct{} { return r.listing }

func (r *Relations) Mu() *sync.Mutex { return &r.mu }

const PreservedName = preservedName
