package fsm

import (
	"reflect"
	"testing"
	"time"
)

// TestAskedOnce: what is asked of every node is one line.
func TestAskedOnce(t *testing.T) {
	s, _ := play(t, NewState(), opened...)
	before := len(s.History[0])
	s, _ = play(t, s, RecordRequest{What: AuditCertificateRenewal, By: UserAuthor("ann")}, RecordRequest{What: AuditCertificateRenewal, By: UserAuthor("ann")}, RecordRequest{Node: "b", What: AuditRestart, By: UserAuthor("ann")})
	got := s.History[0][before:]
	if len(got) != 2 || !reflect.DeepEqual(got[0].Event, Event{Kind: EventRequest, Audit: AuditCertificateRenewal, By: UserAuthor("ann")}) || got[1].Node != "b" {
		t.Errorf("%+v", got)
	}
	next, _ := Apply(s, s.Index+1, mustEncode(t, RecordRequest{Node: "b", What: AuditRestart, By: UserAuthor("ann")}, epochZero.Add(time.Hour)))
	if len(next.History[0]) != len(s.History[0])+1 {
		t.Error("an hour later it is another request")
	}
}
