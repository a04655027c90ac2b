package message

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// labelInPlainFormat matches a call of fmt or errors whose format, which may be a sum of strings, has a label.
var labelInPlainFormat = regexp.MustCompile(
	`(fmt\.(Errorf|Sprintf)|errors\.New)\(\s*("[^"]*"\s*\+\s*)*"[^"]*\\n(DETAIL|HINT): `)

var adjacentLabels = regexp.MustCompile(`(DETAIL|HINT): (\\n)?(DETAIL|HINT):`)

func TestLabelsAreNotPassedToFmt(t *testing.T) {
	for _, dir := range []string{"citus", "consensus", "fsm", "internal", "pgmanager", "transport"} {
		err := filepath.WalkDir(filepath.Join("../../..", dir), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := os.ReadFile(path)
			if call := labelInPlainFormat.Find(source); call != nil {
				t.Errorf("%s: use message.Errorf or message.Format in %s", path, call)
			}
			if labels := adjacentLabels.Find(source); labels != nil {
				t.Errorf("%s: one label follows another in %s", path, labels)
			}
			return err
		})
		require.NoError(t, err)
	}
}
