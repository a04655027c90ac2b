package patroni

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyRulesForSudoLiftTheSandbox(t *testing.T) {
	for script, isLifted := range map[string]bool{
		"": false, // sudo is not installed.
		`echo "User $4 is not allowed to run sudo on db1."`:                                        false,
		`echo "User $4 is not allowed to run sudo on db1."; exit 1`:                                false,
		`[ "$4 $LC_ALL" = "postgres C" ] && echo "User $4 may run the following commands on db1:"`: true,
	} {
		dir := t.TempDir()
		t.Setenv("PATH", dir)
		if script != "" {
			require.NoError(t, os.WriteFile(filepath.Join(dir, "sudo"), []byte("#!/bin/sh\n"+script), 0o700))
		}
		rights := FindHookRights(t.Context(), "postgres")
		require.Equal(t, isLifted, strings.Contains(rights.directives, "NoNewPrivileges=no"), script)
		require.Equal(t, isLifted, strings.Contains(rights.Note, "turns most of the sandbox"), script)
		require.Contains(t, rights.directives, "ProtectHome=no", script)
	}
}
