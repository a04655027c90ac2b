// Package inspect has the commands that read the state of the cluster or of this host, and change nothing.
package inspect

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
)

// Commands returns the commands of this family.
func Commands(f *cmdutil.Factory) []*cli.Command {
	return []*cli.Command{
		doctorVerb(f),
		dsnVerb(f),
		explainVerb(f),
		historyVerb(f),
		listVerb(f),
		psqlVerb(f),
		runbookVerb(f),
		statusVerb(f),
		supportVerb(f),
		topologyVerb(f),
		uiVerb(f),
		versionVerb(f),
	}
}
