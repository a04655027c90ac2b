package logs

import (
	"context"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"slices"
	"strings"

	"matriarch/internal/util/audit"
	"matriarch/internal/util/tty"
)

var logLevels = map[string]slog.Level{
	"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError,
}

// NewLogger returns a logger that writes to w. The level is debug, info, warn or error. The format is json, text or
// auto, which means text on a terminal and JSON otherwise. Any other value is an error.
func NewLogger(w io.Writer, level, format string) (*slog.Logger, error) {
	minimum, known := logLevels[level]
	options := &slog.HandlerOptions{Level: minimum, ReplaceAttr: lowercaseLevel}
	switch {
	case !known:
		return nil, fmt.Errorf("invalid log level %q: must be debug, info, warn or error", level)
	case format == "json" || format == "auto" && tty.Of(w).Width == 0:
		return slog.New(slog.NewJSONHandler(tty.Escaping(w), options)), nil
	case format == "text" || format == "auto":
		return slog.New(slog.NewTextHandler(w, options)), nil
	}
	return nil, fmt.Errorf("invalid log format %q: must be auto, json or text", format)
}

// lowercaseLevel is a slog ReplaceAttr function that writes log levels in lower case, as in the configuration file.
func lowercaseLevel(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.LevelKey {
		if a.Value.Any() == audit.Level {
			return slog.String(a.Key, "audit")
		}
		return slog.String(a.Key, strings.ToLower(a.Value.String()))
	}
	return a
}

// WithoutCitusTerms returns a logger for a cluster without Citus. It omits the attribute group=0. It retains any
// other group number, because a cluster that has several groups must distinguish them.
func WithoutCitusTerms(log *slog.Logger) *slog.Logger { return slog.New(citusFilter{log.Handler()}) }

// citusFilter is a slog.Handler that passes all attributes through filterCitusTerms.
type citusFilter struct{ slog.Handler }

func (h citusFilter) Handle(ctx context.Context, r slog.Record) error {
	filtered := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	filtered.AddAttrs(filterCitusTerms(r.Attrs)...)
	return h.Handler.Handle(ctx, filtered)
}

func (h citusFilter) WithAttrs(attrs []slog.Attr) slog.Handler {
	return citusFilter{h.Handler.WithAttrs(filterCitusTerms(slices.Values(attrs)))}
}

func (h citusFilter) WithGroup(name string) slog.Handler {
	return citusFilter{h.Handler.WithGroup(name)}
}

// filterCitusTerms compares values as text, because callers log a group's number as an int or as an fsm.GroupID.
func filterCitusTerms(attrs iter.Seq[slog.Attr]) (out []slog.Attr) {
	for a := range attrs {
		if a.Key != "group" || a.Value.String() != "0" {
			out = append(out, a)
		}
	}
	return out
}
