package logs

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

type options struct{ level, format string }

func TestNewLogger(t *testing.T) {
	for name, tc := range map[string]struct {
		options options
		json    bool
	}{
		"auto without a terminal": {options{"info", "auto"}, true},
		"json":                    {options{"debug", "json"}, true},
		"text":                    {options{"warn", "text"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			var b bytes.Buffer
			log, err := NewLogger(&b, tc.options.level, tc.options.format)
			require.NoError(t, err)
			log.Warn("disk is slow", "node", "n1")
			var line map[string]any
			isJSON := json.Unmarshal(b.Bytes(), &line) == nil
			if isJSON != tc.json {
				t.Fatalf("JSON %v, want %v: %s", isJSON, tc.json, b.String())
			}
			if tc.json && (line["level"] != "warn" || line["msg"] != "disk is slow" || line["node"] != "n1") {
				t.Errorf("got %s", b.String())
			}
			if !tc.json && !strings.Contains(b.String(), `level=warn msg="disk is slow" node=n1`) {
				t.Errorf("got %s", b.String())
			}
		})
	}
}

func TestLevelHidesLesserMessages(t *testing.T) {
	var b bytes.Buffer
	log, err := NewLogger(&b, "error", "text")
	require.NoError(t, err)
	log.Warn("hidden")
	log.Error("shown")
	if got := b.String(); strings.Contains(got, "hidden") || !strings.Contains(got, "shown") {
		t.Errorf("got %s", got)
	}
}

func TestNewLoggerRejectsInvalidOptions(t *testing.T) {
	for _, o := range []options{
		{"", "json"}, {"trace", "json"}, {"INFO", "json"}, {"info+1", "json"}, {"info", ""}, {"info", "xml"},
	} {
		_, err := NewLogger(os.Stderr, o.level, o.format)
		require.Error(t, err, o)
		require.True(t, strings.HasPrefix(err.Error(), "invalid log "), o)
	}
}

func TestLogWithoutCitusDoesNotMentionGroups(t *testing.T) {
	for _, format := range []string{"json", "text"} {
		var b bytes.Buffer
		log, err := NewLogger(&b, "info", format)
		require.NoError(t, err)
		log = WithoutCitusTerms(log)
		log.Info("session started", "group", 0, "node", "n1")
		log.With("group", fsm.GroupID(0), "node", "n1").WithGroup("raft").Info("lease expired", "group", 0)
		log.LogAttrs(t.Context(), slog.LevelInfo, "promoted", slog.Int("group", 0), slog.String("node", "n1"))
		got := b.String()
		if strings.Contains(got, "group") || strings.Count(got, "n1") != 3 {
			t.Errorf("%s: want three lines with the node and without a group, got:\n%s", format, got)
		}
		log.Info("lease expired", "group", fsm.GroupID(1))
		if !strings.Contains(b.String(), "group") {
			t.Errorf("%s: group 1 is missing:\n%s", format, b.String())
		}
	}
}
