package settings

import "sync/atomic"

// These names let the external tests, which need a whole server, reach the package's internals.

func (a *AccessRules) Refused() map[string]bool { return a.refused }

func (a *AccessRules) Report() *atomic.Pointer[accessReport] { return &a.report }

func (a *AccessRules) Written() []string { return a.written }

func (f *Files) Cluster() *atomic.Pointer[ClusterParameters] { return &f.cluster }

func (v *Validator) Queue() *validationQueue { return &v.queue }

const (
	MaxAuthBytes   = maxAuthBytes
	MaxValidations = maxValidations
)

type RefusedRule = refusedRule

var (
	PrepareStart       = (*LogCollector).prepareStart
	RecordRefusedRules = (*AccessRules).recordRefusedRules
	ValidateInSession  = validateInSession
)

// AuditNext makes the next observation include an audit.
func (a *Auditor) AuditNext() { a.polls = 0 }
