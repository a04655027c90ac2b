package backup

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// fakeWALG serves the current directory with one backup. The content of a file says how reading it fails.
const fakeWALG = `wal-g() {
  local file=${*: -1}
  case "$1 $2" in
    backup-list*) echo '[{"backup_name": "base_000000010000000000000002", "start_time": "t", "finish_time": "t",
      "start_lsn": 1, "finish_lsn": 2, "uncompressed_size": 1, "compressed_size": 1}]' ;;
    'st ls') find . -type f -printf 'obj 1 date time zone UTC %P\n' ;;
    'st cat') case $(<"$file"),$3 in unreadable,* | damaged,--decrypt) return 1 ;; *) cat "$file" ;; esac ;;
  esac
}
cd "${WALG_ENV%/*}"`

// TestWALGVerify covers the settings of WAL-G that TestContract does not use.
func TestWALGVerify(t *testing.T) {
	if _, err := exec.LookPath("jq"); err != nil {
		t.Skip("jq is not installed")
	}
	const base = "basebackups_005/base_000000010000000000000002"
	const sentinel, part = base + "_backup_stop_sentinel.json", base + "/tar_partitions/part_00"
	for name, tc := range map[string]struct {
		files            map[string]string
		damage, wantFail string
	}{
		"no metadata":    {files: map[string]string{part + "1.tar.lz4": ""}},
		"lost metadata":  {files: map[string]string{sentinel: "{}"}, damage: base + "/files_metadata.json is missing"},
		"no compression": {files: map[string]string{part + "1.tar": ""}, wantFail: "without compression"},
		"damage and a read error": {
			files: map[string]string{
				part + "1.tar.lz4": "unreadable", part + "2.tar.lz4": "damaged", part + "3.tar.lz4": "",
			},
			damage: part + "2.tar.lz4 is damaged", wantFail: "could not read " + part + "1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.MkdirAll(filepath.Join(dir, filepath.Dir(part)), 0o700))
			common := map[string]string{"env": fakeWALG, "matriarch": "", sentinel: `{"FilesMetadataDisabled": true}`}
			for _, files := range []map[string]string{common, tc.files} {
				for file, content := range files {
					write(t, filepath.Join(dir, file), content)
				}
			}
			cmd := exec.CommandContext(t.Context(), "bash", "../../deploy/backup/wal-g.sh", "verify")
			var stderr strings.Builder
			cmd.Env, cmd.Stderr = append(script{}.env(), "WALG_ENV="+dir+"/env", "PATH="+os.Getenv("PATH")), &stderr
			out, err := cmd.Output()
			require.Equal(t, tc.damage, strings.TrimSpace(string(out)), &stderr)
			require.Equal(t, tc.wantFail != "", err != nil, &stderr)
			require.Contains(t, stderr.String(), tc.wantFail)
		})
	}
}
