package fsm

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestRepeatedRequestIsRecordedOnce checks that a request which is sent to every node adds only one history entry.
func TestRepeatedRequestIsRecordedOnce(t *testing.T) {
	s, _ := applyAll(t, NewState(), opened...)
	before := len(s.History[0])
	ann := UserAuthor("ann")
	renewal := RecordRequest{What: AuditCertificateRenewal, By: ann}
	restart := RecordRequest{Node: "b", What: AuditRestart, By: ann}
	s, _ = applyAll(t, s, renewal, renewal, restart)
	got := s.History[0][before:]
	want := Event{Kind: EventRequest, Audit: AuditCertificateRenewal, By: ann}
	require.Len(t, got, 2)
	require.True(t, reflect.DeepEqual(got[0].Event, want), got)
	require.EqualValues(t, "b", got[1].Node)
	next, _ := Apply(s, s.Index+1, mustEncode(t, restart, testTime.Add(time.Hour)))
	if len(next.History[0]) != len(s.History[0])+1 {
		t.Error("the same request an hour later was not recorded")
	}
}
