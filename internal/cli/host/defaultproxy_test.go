package host

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
)

func TestProxyDefaults(t *testing.T) {
	for args, want := range map[string]string{
		"": "move 0.0.0.0:6433", "--pg-listen [::1]:5": "move [::1]:6433", "--proxy-mode pass": "pass 0.0.0.0:6433",
		"--proxy-primary :1": "move :1", "--proxy-coordinator :1": "move :1", "--proxy-primary off": "pass ",
		"--adopt": "pass ", "--arbiter": "pass ", "--adopt --proxy-primary :1": "pass :1",
		"--from-backup": "move 0.0.0.0:6433",
	} {
		cfg := config.Default()
		app := cli.App{Flags: hostFlags(&cfg), Action: func(c *cli.Context) error {
			readProxyDefaults(c, &cfg).ApplyTo(&cfg.Proxy)
			return nil
		}}
		for _, name := range []string{"adopt", "from-backup", "arbiter"} {
			app.Flags = append(app.Flags, cmdutil.BoolFlag(name, ""))
		}
		err := app.Run(strings.Fields("join " + args))
		got := cfg.Proxy.Mode + " " + cfg.Proxy.Primary.Listen
		require.NoError(t, err, args)
		require.Equal(t, want, got, args)
	}
}
