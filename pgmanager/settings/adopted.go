package settings

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// These lines enclose Matriarch's block in the user's pg_hba.conf.
const (
	blockBegin = "# BEGIN matriarch\n"
	blockEnd   = "# END matriarch\n"
)

// WithManagedBlock returns the content of a pg_hba.conf with Matriarch's lines, given in block, between marker comments
// at the top. They come first because PostgreSQL uses the first matching line. An existing block is replaced, or
// removed if block is empty.
func WithManagedBlock(content, block []byte) []byte {
	if before, rest, ok := bytes.Cut(content, []byte(blockBegin)); ok {
		if _, after, ok := bytes.Cut(rest, []byte(blockEnd)); ok {
			content = append(bytes.Clone(before), after...)
		}
	}
	if len(block) == 0 {
		return content
	}
	return bytes.Join([][]byte{[]byte(blockBegin), block, []byte(blockEnd), content}, nil)
}

// WriteAgentRules adds the rules that admit the agent to the original pg_hba.conf of an adopted server. An adopted
// server was already running when Matriarch took it over, and reads its original file until its first restart. A block
// that already has these rules stays as it is, because a running agent may have extended it.
func (f *Files) WriteAgentRules(path string) error {
	block := pgformat.RenderAdoptedHBA(f.memberRules(Desired{}))
	agentRule := bytes.SplitAfter(block, []byte("\n"))[1] // The first line is a comment.
	_, err := f.Host.EditFile(path, func(b []byte) []byte {
		if bytes.HasPrefix(b, []byte(blockBegin)) && bytes.Contains(b, agentRule) {
			return b
		}
		return WithManagedBlock(b, block)
	})
	return err
}

// DigestRules returns a hash of pg_hba.conf lines, which may contain passwords.
func DigestRules(lines []string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(lines, "\n"))))
}

// usesOriginalRules reports whether an adopted server's own lines decide which clients it admits. They do so while the
// configured rules are unknown or equal to the adopted rules.
func (f *Files) usesOriginalRules(a host.AdoptionRecord) bool {
	configured := f.ConfiguredRules()
	return a.HBAFile != "" && (len(configured) == 0 || DigestRules(configured) == a.RulesDigest)
}

// writeAdoptedBlock updates Matriarch's block in the original pg_hba.conf of an adopted server. The block has the rules
// for members and, unless keepsOriginal is true, the rules for clients. If the nodes use certificates, the original
// pg_ident.conf also gets a block while the server reads it.
func (f *Files) writeAdoptedBlock(a host.AdoptionRecord, hba pgformat.HBA, keepsOriginal bool) (bool, error) {
	if hba.Security.UsesCertificates() && !hba.UsesManagedIdent && a.IdentFile != "" {
		block := pgformat.RenderCertificateMaps(hba.Superuser, hba.ReplicationUser)
		_, err := f.Host.EditFile(a.IdentFile, func(b []byte) []byte { return WithManagedBlock(b, block) })
		if err != nil {
			return false, err
		}
	}
	var lines []string
	if !keepsOriginal {
		for _, line := range hba.Lines {
			lines = append(lines, pgformat.RebaseAuthLine(line, f.Host.RunDir))
		}
	}
	hba.Lines = lines
	block := pgformat.RenderAdoptedHBA(hba)
	return f.Host.EditFile(a.HBAFile, func(b []byte) []byte { return WithManagedBlock(b, block) })
}

// rejectAll represents a pg_hba.conf that has no rules. An empty list cannot, because it selects Matriarch's default
// rules, which admit more clients.
const rejectAll = "local all all reject"

// ReadClientRules returns the user's lines of a pg_hba.conf, without comments and with absolute paths.
func ReadClientRules(as osuser.Account, path string) ([]string, error) {
	b, err := as.ReadFile(path, host.MaxConfSize)
	if err != nil {
		return nil, fmt.Errorf("could not read the server's pg_hba.conf: %w", err)
	}
	lines := hbaLines(string(WithManagedBlock(b, nil)), filepath.Dir(path))
	if len(lines) == 0 {
		lines = []string{rejectAll}
	}
	return lines, nil
}

// ReadIdentMaps returns the mappings in a pg_ident.conf, which may be missing. It omits the lines that the cluster
// state cannot store, such as include directives. These lines stay in effect on this host.
func ReadIdentMaps(as osuser.Account, path string) (lines []string, err error) {
	b, err := as.ReadFile(path, host.MaxConfSize)
	if errutil.IgnoreNotExist(err) != nil {
		return nil, fmt.Errorf("could not read the server's pg_ident.conf: %w", err)
	}
	for _, l := range splitAuthFile(string(b)) {
		line := pgformat.RebaseAuthLine(l.text, filepath.Dir(path))
		if (fsm.Parameters{Ident: []string{line}}).Validate() == nil {
			lines = append(lines, line)
		}
	}
	return lines, nil
}

// hbaLines splits the content of a pg_hba.conf into rules. It resolves relative paths against dir, so that the rules
// keep their meaning in the generated file.
func hbaLines(content, dir string) []string {
	var lines []string
	for _, l := range splitAuthFile(content) {
		line := pgformat.RebaseAuthLine(l.text, dir)
		if fsm.IsDefaultLine(line) { // The line is invalid, and must not turn into the default rules.
			line = pgformat.QuoteIdent(line)
		}
		lines = append(lines, line)
	}
	return lines
}

// RemoveMemberRules removes Matriarch's lines from an adopted server's original pg_hba.conf and pg_ident.conf. It also
// removes them from the files in the data directory, which a clone or rewind may have copied from another node. From
// its next start on, the server reads the generated files.
func RemoveMemberRules(h *host.Host) error {
	a, err := host.ReadAdoptionRecord(h.Config)
	if err != nil {
		return err
	}
	for _, path := range []string{a.HBAFile, a.IdentFile, h.DataPath("pg_hba.conf"), h.DataPath("pg_ident.conf")} {
		if path == "" {
			continue
		}
		_, err := h.EditFile(path, func(b []byte) []byte { return WithManagedBlock(b, nil) })
		if errutil.IgnoreNotExist(err) != nil {
			h.Log.Warn("could not remove Matriarch's lines from a file", "path", path, "error", err)
		}
	}
	if a.HBAFile == "" {
		return nil
	}
	a.HBAFile, a.IdentFile = "", ""
	return h.WriteAdoptionRecord(a)
}
