package bundle

import (
	"path"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/redact"
)

// Redactor removes secrets from the files of a bundle. Credentials are removed from every file. Fragments of hidden
// values are removed only from free text: the other files are built from allow-lists, and a fragment such as 100000
// would damage them.
type Redactor struct {
	structured, freeText *redact.Redactor
}

// NewRedactor returns a Redactor for a host's secrets and the hidden values in the cluster's state, which may be nil.
// A fragment that is the name of a node, a database or one of Matriarch's roles is not removed.
func NewRedactor(host Secrets, state *fsm.State) Redactor {
	fragments, names := slices.Clone(host.fragments), slices.Clone(host.names)
	if state != nil {
		fragments = append(fragments, stateFragments(state)...)
		names = append(names, state.Cluster.Settings.Databases...)
		for _, n := range state.Nodes {
			names = append(names, n.Name)
		}
	}
	fragments = slices.DeleteFunc(fragments, func(s string) bool { return slices.Contains(names, s) })
	return Redactor{
		structured: redact.New(host.credentials),
		freeText:   redact.New(append(fragments, host.credentials...)),
	}
}

// Clean returns the content of the file with the given slash-separated name, without secrets.
func (r Redactor) Clean(name, content string) string {
	dir, base := path.Split(name)
	if path.Base(dir) == "logs" || slices.Contains([]string{"doctor.txt", "errors.txt", "missing.txt"}, base) {
		return r.freeText.Clean(content)
	}
	return r.structured.Clean(content)
}
