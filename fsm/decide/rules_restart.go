package decide

import "fmt"

// cleanRestartRule makes a clean stop and start of the primary a restart instead of a failover. See decision 85.
var cleanRestartRule = rule(
	"C327", "the primary was shut down cleanly, and starts again",
	"only the last primary has the contents of the unlogged tables",
	func(f GroupFacts) bool { return f.lastPrimaryIsRestarting() && !f.recruited(f.Group.LastHolder) },
	func(f GroupFacts) (ClusterAction, string) {
		return RecruitAll{}, fmt.Sprintf("%s was shut down cleanly: waiting up to %s for it to start again%s",
			f.State.Name(f.Group.LastHolder), RestartGrace, f.refusalText())
	},
).withClass(ClassElectionDelayed)
