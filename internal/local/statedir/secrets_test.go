package statedir

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// secretPattern matches a private key with its body, or a complete join token. No file of the repository may contain
// either, except the recorded state of the deleted clusters in test/formats.
var secretPattern = regexp.MustCompile(
	`-----BEGIN [A-Z ]*PRIVATE KEY-----[\r\n]+[A-Za-z0-9+/=]{40,}|mt1\.[A-Za-z0-9_-]{120,}`,
)

func TestNoSecretIsCommitted(t *testing.T) {
	root := filepath.Join("..", "..", "..")
	out, err := exec.Command("git", "-C", root, "ls-files", "-z", ":!test/formats/testdata").Output()
	if err != nil {
		t.Skip("no git checkout: ", err)
	}
	for name := range strings.SplitSeq(strings.TrimRight(string(out), "\x00"), "\x00") {
		b, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			continue // The file was deleted, and the deletion is not committed yet.
		}
		if found := secretPattern.Find(b); found != nil {
			t.Errorf("%s holds what looks like a secret: %.40q: remove it, and replace it where it is in use", name,
				bytes.TrimSpace(found))
		}
	}
	sampleKey := "-----BEGIN PRIVATE " + "KEY-----\n" + strings.Repeat("A", 64)
	if !secretPattern.MatchString(sampleKey) {
		t.Error("the pattern does not match a private key")
	}
}
