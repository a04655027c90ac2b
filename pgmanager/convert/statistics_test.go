package convert

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgtest"
)

func TestOnlyInterruptedAnalysisIsRepeated(t *testing.T) {
	p := pgtest.Primary(t)
	c := &Converter{Host: p.Host, Sessions: p.Sessions}
	define := func(body string) {
		p.SQL("CREATE OR REPLACE FUNCTION public.f(i int) RETURNS int IMMUTABLE LANGUAGE sql AS $$" + body + "$$")
	}
	define("SELECT (SELECT i)")
	p.SQL("CREATE TABLE public.t AS SELECT 0 i")
	p.SQL("CREATE INDEX ON public.t (public.f(i))")
	require.NoError(t, c.Analyze(p.Ctx()))

	define("SELECT (SELECT 1 / i)")
	err := c.Analyze(p.Ctx())
	require.ErrorContains(t, err, "division by zero")
	require.NotErrorIs(t, err, ErrInterrupted)

	// The analysis now ends all sessions, as a crash does.
	define(`SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()`)
	c.interruptions = maxInterruptions - 1
	require.ErrorIs(t, c.Analyze(p.Ctx()), ErrInterrupted)
	err = c.Analyze(p.Ctx())
	require.Error(t, err)
	require.NotErrorIs(t, err, ErrInterrupted, "the repetitions end")

	p.Stop(syscall.SIGINT)
	require.ErrorIs(t, c.Analyze(p.Ctx()), ErrInterrupted)
}
