package page

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

const (
	switchover = "/ui/group/1/switchover"
	// enterTime sets the time without an input event, as a browser does when it restores a form.
	enterTime = "document.querySelector('[name=at]').value = '2030-03-05T03:00'"
)

func (s *site) readGroup() (g fsm.Group) {
	s.WithLock(func() { g = s.State.Groups[1] })
	return g
}

func (s *site) requireNoOperation(t *testing.T) {
	t.Helper()
	require.Nil(t, s.readGroup().Op)
	require.Nil(t, s.readGroup().Scheduled)
}

func TestIncompleteTimeStartsNoSwitchover(t *testing.T) {
	s := openSite(t, "healthy")
	s.Navigate(switchover)
	s.Eval("addEventListener('invalid', (event) => { window.refusedField = event.target.name }, true)")
	s.FocusAndType("When", "0305")
	s.FocusAndType("Type work1-2", "work1-2\r")
	s.WaitUntil("window.refusedField == 'at'")
	s.requireNoOperation(t)
}

func TestEditedOptionsNeedAnotherConfirmationWithoutScripts(t *testing.T) {
	s := openSite(t, "healthy")
	s.DisableScripts()
	s.Navigate(switchover)
	s.WaitForText("Switch over to work1-1 now")
	s.FocusAndType("New primary", "w")
	s.Eval(enterTime)
	s.FocusAndType("Type work1-2", "work1-2\r")
	s.WaitForText("Nothing was changed: the options differed")
	s.WaitForText("Schedule the switchover to work1-3 for 2030-03-05 03:00:00")
	s.requireNoOperation(t)

	s.FocusAndType("Type work1-2", "work1-2\r")
	s.WaitForText("A switchover to work1-3 at 2030-03-05 03:00:00")
	require.Nil(t, s.readGroup().Op)
	require.Equal(t, time.Date(2030, 3, 5, 3, 0, 0, 0, time.Local).UTC(), s.readGroup().Scheduled.Due.UTC())
}

func TestFormAfterBackDoesWhatItShows(t *testing.T) {
	s := openSite(t, "healthy")
	s.Navigate(switchover)
	s.FocusAndType("New primary", "w")
	s.Eval(enterTime)
	s.FocusAndType("Repeat the dry run", "\r")
	s.WaitForText("Schedule the switchover to work1-3")
	s.Eval("void setTimeout(() => history.back())")
	s.WaitForText("Switch over to work1-1 now")
	require.Equal(t, "work1-1,", s.Eval("[...options.querySelectorAll('select, input')].map(field => field.value)"))

	// Another browser may restore the edited values, although the form forbids that.
	s.Eval(enterTime)
	s.FocusAndType("Type work1-2", "work1-2\r")
	s.WaitForText("Schedule the switchover to work1-1")
	s.requireNoOperation(t)
	s.CheckAccessibility("options-differed")
}
