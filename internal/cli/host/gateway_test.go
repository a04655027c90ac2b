package host

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/clitest"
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
		"--listen localhost:1 ::1":  `invalid value "localhost:1" for --listen`,
	} {
		got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields("gateway "+args)...)
		require.Equal(t, 2, got.Code, args)
		require.Contains(t, got.Err, want, args)
	}
}
