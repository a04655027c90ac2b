package inspect

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

func TestExplainShowsStartErrorUnderAnyRule(t *testing.T) {
	const cause = `FATAL: could not access file "pg_cron": No such file or directory`
	self := &view.Self{Rule: "R152", Name: "PostgreSQL is not responding yet"}
	self.Report.Conditions.Add(fsm.ServerExited.With(cause))
	e, err := buildNodeExplanation(fsm.Node{Name: "n1", Postgres: "n1:5432"}, view.Status{Self: self})
	require.NoError(t, err)
	var out strings.Builder
	e.render(tty.Stream{Writer: &out})
	require.Contains(t, out.String(), cause)
}
