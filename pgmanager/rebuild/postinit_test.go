package rebuild_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestInitOptions checks that initdb gets the options, and that the data directory has the effects of exactly one run
// of the post-init script, even if an earlier run has failed.
func TestInitOptions(t *testing.T) {
	n := pgtest.NewNode(t)
	pgtest.Contains(t, rebuild.TryInitDB(n.Ctx(), n.Host, map[string]string{"locale": "xx_YY"}), "xx_YY")
	o := fsm.InitOptions{InitDB: map[string]string{"encoding": "LATIN1", "locale": "C", "wal-segsize": "64"}}
	initialize := func(lastLine string) error {
		o.PostInit = n.WriteFile("post-init", `#!/bin/sh -e
			psql "$1" -c "CREATE TABLE runs AS SELECT '$(id -un)' AS account"
			`+lastLine)
		n.Must(os.Chmod(o.PostInit, 0o755)) //nolint:gosec // The script must be executable.
		_, err := n.Initializer.InitDBWith(n.Ctx(), rebuild.InitSpec{InitOptions: o})
		return err
	}
	pgtest.Contains(t, initialize("exit 3"), "post_init", "exit status 3")
	n.Must(initialize("true"))
	n.Must(initialize("false"))
	n.Start()
	got := pgtest.Value[string](n, `SELECT concat_ws(' ', account, current_setting('server_encoding'),
		current_setting('wal_segment_size')) FROM public.runs`)
	if want := n.Host.Account.Name + " LATIN1 64MB"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	// PostgreSQL's default of min_wal_size is too low for these segments, which must not hide other errors.
	changes, err := n.Validator.ValidateParameters(n.Ctx(),
		settings.ClusterParameters{Parameters: map[string]string{"max_wal_size": "100MB"}})
	require.NoError(t, err, "max_wal_size below two segments")
	require.Len(t, changes, 1)
	require.NotEmpty(t, changes[0].Refused)
}
