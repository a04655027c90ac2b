package container

import (
	"errors"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/ops"
)

func TestCheckAgainstSettings(t *testing.T) {
	settings := fsm.DefaultSettings()
	settings.Databases = []string{"app"}
	for _, tc := range []struct {
		env       Environment
		isRefused bool
	}{
		{Environment{Database: "app"}, false},
		{Environment{Database: "shop"}, true},
		{Environment{Database: "shop", Settings: []string{"databases=app,shop"}}, false},
	} {
		if err := tc.env.checkAgainstSettings(settings); ops.IsError[variableError](err) != tc.isRefused {
			t.Errorf("%s with %v: %v", tc.env.Database, tc.env.Settings, err)
		}
	}
}

func TestOnlyALastingRefusalEndsTheContainer(t *testing.T) {
	refusal, outage := &ops.InvalidError{Err: errors.New("no such repository")}, errors.New("connection reset")
	var timer refusalTimer
	for i, attempt := range []struct {
		err                 error
		isNodeDown, isFatal bool
	}{
		{refusal, true, false},
		{refusal, true, false},
		{refusal, false, false},
		{outage, false, false},
		{refusal, false, false},
		{refusal, false, true},
	} {
		status := newStatus()
		if !attempt.isNodeDown {
			status.SinceKeepalive["e"] = 0
		}
		err := timer.classifyAttempt(status, attempt.err, time.Unix(0, 0).Add(time.Duration(i)*refusalPeriod))
		if err == nil || ops.IsError[variableError](err) != attempt.isFatal {
			t.Errorf("attempt %d: %v", i, err)
		}
	}
}
