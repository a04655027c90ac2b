package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/clitest"
	"matriarch/transport/pki"
)

func TestGatewayRefusesBadArguments(t *testing.T) {
	for args, want := range map[string]string{
		"":                          "missing HOST",
		"db1,db2":                   `invalid host "db1,db2"`,
		"db1:6433":                  `invalid host "db1:6433"`,
		"10.0.0.256":                `invalid host "10.0.0.256"`,
		"--port 0 db1":              `invalid value "0" for --port`,
		"--port 1:2:3 db1":          `invalid value "1:2:3" for --port`,
		"--port 1:2 --port 1:3 db1": "local port 1 is given twice",
		"--web-port 6433 db1":       "local port 6433 is given twice",
		"--ca sha256:12 db1":        "64 hexadecimal digits",
		"--ca missing.crt db1":      "could not read the file of --ca",
		"--ca gateway.go db1":       "has no certificate of a CA",
		"--allow-plain-text db1":    "cannot use --allow-plain-text without --ca",
		"--listen localhost:1 ::1":  `invalid value "localhost:1" for --listen`,
	} {
		got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields("gateway "+args)...)
		require.Equal(t, 2, got.Code, args)
		require.Contains(t, got.Err, want, args)
	}
}

func TestCAIsReadAsPeopleSaveIt(t *testing.T) {
	ca, err := pki.NewCA("test", time.Now())
	require.NoError(t, err)
	read := func(content string) []string {
		path := filepath.Join(t.TempDir(), "ca.crt")
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		fingerprints, err := readFingerprints(path)
		require.NoError(t, err)
		return fingerprints
	}
	clean := string(ca.CertPEM())
	for _, variant := range []string{"\ufeff" + clean, strings.ReplaceAll(clean, "\n", "\r\n"), "# our CA\n" + clean} {
		require.Equal(t, read(clean), read(variant))
	}
	fromOpenSSL, err := readFingerprints("SHA256:" + strings.Repeat("AB:", 31) + "AB")
	require.NoError(t, err)
	require.Equal(t, []string{"sha256:" + strings.Repeat("ab", 32)}, fromOpenSSL)
}
