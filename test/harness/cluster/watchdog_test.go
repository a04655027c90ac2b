package cluster

import (
	"fmt"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fakeTest records what a watchdog reports.
type fakeTest struct {
	errors, log []string
	attributes  map[string]string
	cleanUp     func()
}

func (f *fakeTest) Attr(key, value string) { f.attributes = map[string]string{key: value} }
func (f *fakeTest) Cleanup(cleanUp func()) { f.cleanUp = cleanUp }
func (f *fakeTest) Failed() bool           { return len(f.errors) > 0 }

func (f *fakeTest) Errorf(format string, args ...any) {
	f.errors = append(f.errors, fmt.Sprintf(format, args...))
}

func (f *fakeTest) Logf(format string, args ...any) {
	f.log = append(f.log, fmt.Sprintf(format, args...))
}

func TestWatchdogEndsWaitForProcess(t *testing.T) {
	cmd := exec.Command("sleep", "600")
	cmd.Dir = t.TempDir()
	require.NoError(t, cmd.Start())
	synctest.Test(t, func(t *testing.T) {
		test := &fakeTest{}
		startWatchdog(test, cmd.Dir, hangLimit)
		time.Sleep(hangLimit + time.Minute)
		test.cleanUp()
		require.Len(t, test.errors, 1)
		require.Contains(t, test.errors[0], "no progress")
		require.Contains(t, test.errors[0], "goroutine ")
	})
	require.ErrorContains(t, cmd.Wait(), "killed")
}

func TestWatchdogSparesSlowTest(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		test := &fakeTest{}
		w := startWatchdog(test, dir, hangLimit)
		for range 3 {
			time.Sleep(hangLimit - time.Second)
			w.reset()
		}
		test.cleanUp()
		require.Empty(t, test.errors)
	})
}

func TestOnlyLongStallExplainsFailure(t *testing.T) {
	long := stall{time.Date(2027, 1, 3, 12, 30, 5, 0, time.UTC), 3 * time.Second}
	passed, starved, failed := &fakeTest{}, &fakeTest{errors: []string{"x"}}, &fakeTest{errors: []string{"x"}}
	long.explainFailure(passed)
	long.explainFailure(starved)
	stall{length: stallLimit / 2}.explainFailure(failed)
	require.Empty(t, passed.attributes)
	require.Equal(t, map[string]string{"starved": "the test stood still for 3s at 12:30:05"}, starved.attributes)
	require.Empty(t, failed.attributes)
	require.Contains(t, failed.log[0], "at most 500ms")
}
