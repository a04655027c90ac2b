package bundle

import (
	"path"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/util/redact"
)

// Redactor removes secrets from the files of a support bundle. It removes keys and passwords from every file.
//
// From logs and other free text, it also removes substrings of confidential settings, such as each word of
// archive_command. It does not do so in structured files. Those contain only values that are known to be safe, and
// removing a common substring such as "100000" would corrupt them.
type Redactor struct {
	structured, freeText *redact.Redactor
}

// NewRedactor returns a Redactor that removes a host's secrets and the confidential parameter values in the cluster
// state. The argument state may be nil. The names of nodes, databases and Matriarch's PostgreSQL roles are not secret,
// so they are not redacted even if they occur in a confidential value.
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

// Clean returns the content of a bundle's file without secrets. The file's slash-separated name determines whether the
// content is treated as free text.
func (r Redactor) Clean(name, content string) string {
	dir, base := path.Split(name)
	if path.Base(dir) == "logs" || slices.Contains([]string{"doctor.txt", "errors.txt", "missing.txt"}, base) {
		return r.freeText.Clean(content)
	}
	return r.structured.Clean(content)
}
