package statedir

import (
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// SiteRecord is a node's durable part in a site failover.
type SiteRecord struct {
	Promise decide.SitePromise `json:"promise,omitzero"`
	// Enters is the incarnation that the node enters at its next start, if it is newer than that of its identity.
	Enters uint64 `json:"enters,omitempty"`
	// Failover is the last site failover that this node has made final.
	Failover fsm.SiteFailover `json:"failover,omitzero"`
}

func (d Dir) siteFile() string { return d.path("site.json") }

// LoadSiteRecord reads the node's SiteRecord, which is zero until the first site failover.
func (d Dir) LoadSiteRecord() (record SiteRecord, err error) {
	err = ignoreMissing(readJSON(d.siteFile(), &record))
	return record, wrap("could not read the record of the last site failover", err)
}

// SaveSiteRecord durably replaces the node's SiteRecord.
func (d Dir) SaveSiteRecord(record SiteRecord) error {
	return wrap("could not save the record of the site failover", writeJSON(d.siteFile(), record))
}
