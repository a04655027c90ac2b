package settings

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/internal/util/osuser"
)

func TestHBALines(t *testing.T) {
	text := "# a comment\n\nlocal all all peer\t# why\n  host \"my#db\" all 10.0.0.0/8 \\\n  md5\r\n" +
		"hostssl all @admins,bob ::1/128 cert map=x\n" +
		"host @/abs/list all all trust\ninclude extra.conf\ninclude_dir \"more d\"\ninclude /etc/hba\n#\n" +
		"\"include_if_exists\" bans\nhost all @\"bad roles\" all reject\ndefault\n"
	want := []string{
		"local all all peer",
		`host "my#db" all 10.0.0.0/8 md5`,
		"hostssl all @/etc/pg/admins,bob ::1/128 cert map=x",
		"host @/abs/list all all trust",
		`include "/etc/pg/extra.conf"`,
		`include_dir "/etc/pg/more d"`,
		"include /etc/hba",
		`"include_if_exists" "/etc/pg/bans"`,
		`host all @"/etc/pg/bad roles" all reject`,
		`"default"`,
	}
	if diff := cmp.Diff(want, hbaLines(text, "/etc/pg")); diff != "" {
		t.Error(diff)
	}
}

func TestClientLinesOfAnEmptyFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pg_hba.conf")
	content := WithManagedBlock([]byte("# no rules\n"), []byte("local all x trust\n"))
	require.NoError(t, os.WriteFile(path, content, 0o600))
	got, err := ReadClientRules(osuser.Account{}, path)
	diff := cmp.Diff([]string{rejectAll}, got)
	require.NoError(t, err, "a file without rules should reject all clients")
	require.Empty(t, diff)
}

func TestManagedBlockRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		samples := []string{"", "# x", "local all all peer", "host all all ::/0 md5", "#BEGIN", "# END"}
		lines := rapid.SliceOf(rapid.SampledFrom(samples)).Draw(t, "lines")
		file := []byte(strings.Join(lines, "\n"))
		with := file
		var last []byte
		for i := range rapid.IntRange(1, 3).Draw(t, "times") {
			last = []byte(strings.Repeat("local all m scram-sha-256\n", i+1))
			with = WithManagedBlock(with, last)
		}
		if !bytes.HasPrefix(with, []byte(blockBegin+string(last)+blockEnd)) ||
			bytes.Count(with, []byte(blockBegin)) != 1 {
			t.Fatalf("block not at the top, or twice: %q", with)
		}
		if got := WithManagedBlock(with, nil); !bytes.Equal(got, file) {
			t.Fatalf("adding and removing the block changed %q to %q", file, got)
		}
	})
}
