package patroni

import (
	"bytes"
	"context"
	"os/exec"
)

// HookRights describes how far Matriarch's unit must lift its sandbox for Patroni's hooks. The zero value lifts
// nothing.
type HookRights struct {
	Note string // explains to the operator what is lifted, and why

	directives string
}

const dropInPath = unitDir + "/matriarch.service.d/" + dropInName

// writeDirectives let a hook write the files that its account owns, such as a pooler's configuration.
const writeDirectives = `# Patroni's hooks may write below /etc and /home. Delete the following lines if they do not.
ProtectSystem=yes
ProtectHome=no
`

// sudoDirectives lift the restrictions that would break sudo, or a command that it runs.
const sudoDirectives = `# Patroni's hooks may use sudo. Delete the following lines if they do not.
NoNewPrivileges=no
CapabilityBoundingSet=~
RestrictAddressFamilies=
RestrictNamespaces=no
RestrictSUIDSGID=no
SystemCallFilter=
ProtectSystem=no
ProtectHome=no
ProtectKernelTunables=no
`

// FindHookRights returns the rights that hooks need if they run as the named account. It asks sudo instead of reading
// the hooks, because a script can call any other, and the account can often edit it. The caller must be root.
func FindHookRights(ctx context.Context, account string) HookRights {
	cmd := exec.CommandContext(ctx, "sudo", "--non-interactive", "--list", "--other-user", account)
	cmd.Env = []string{"LC_ALL=C"}
	out, _ := cmd.Output() // sudo may be missing, and some versions succeed for an account without rules.
	if bytes.Contains(out, []byte("may run the following commands")) {
		return HookRights{
			Note: "account " + account + " may use sudo, so 'takeover prepare' turns most of the sandbox of " +
				"Matriarch's unit off for your hooks: if they use no sudo, delete those lines in " + dropInPath,
			directives: sudoDirectives,
		}
	}
	return HookRights{
		Note: "sudo lists no command for account " + account + ", so your hooks stay in the sandbox of Matriarch's " +
			"unit, where no program gains privileges: 'takeover prepare' only lets them write below /etc and /home, " +
			"in " + dropInPath,
		directives: writeDirectives,
	}
}
