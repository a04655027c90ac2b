package patroni

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/osuser"
)

func TestFindProgram(t *testing.T) {
	for command, want := range map[string]int{
		"patroni a.yml": 0, "/usr/bin/python3 /usr/bin/patroni a.yml": 1, "python3.12 -u ./patroni.py a.yml": 2,
		"": -1, "patroni": -1, "sudo patroni a.yml": -1, "python3 patronictl list": -1,
		"python3 patroni --validate-config a.yml": -1,
	} {
		if got := findProgram(strings.Fields(command)); got != want {
			t.Errorf("%q: got %d, want %d", command, got, want)
		}
	}
}

func TestLaunchNoticesImmediateExit(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	self, err := osuser.Current()
	require.NoError(t, err)
	require.NoError(t, (Service{Args: []string{"/bin/false"}}).Launch(ctx, self, filepath.Join(t.TempDir(), "log")))
}
