package consensus

import (
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"matriarch/fsm"
	"matriarch/internal/util/limit"
)

// libraryLogger is an hclog.Logger that writes to slog, for the Raft and memberlist libraries. A warning or error is
// logged as a warning, at most once a minute for each message, because a dead peer would otherwise fill the log.
// Everything else is logged at debug level.
type libraryLogger struct {
	hclog.Logger // A null logger supplies the methods that Raft never calls.

	log      *slog.Logger
	state    func() *fsm.State // has the nodes' names
	with     []any
	warnings *limit.LogRate
}

func newLibraryLogger(l *slog.Logger, name string, state func() *fsm.State) *libraryLogger {
	return &libraryLogger{
		Logger: hclog.NewNullLogger(), log: l.With("library", name), state: state, warnings: &limit.LogRate{},
	}
}

// nodeID matches the IDs by which the libraries know the nodes.
var nodeID = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

func (l *libraryLogger) nameNodes(text string) string {
	return nodeID.ReplaceAllStringFunc(text, func(id string) string { return l.state().Name(fsm.NodeID(id)) })
}

// Log implements hclog.Logger.
func (l *libraryLogger) Log(level hclog.Level, msg string, args ...any) {
	args = toSlogArgs(slices.Concat(l.with, args))
	if level >= hclog.Warn && l.warnings.Allow(msg) {
		for i, arg := range args {
			args[i] = l.nameNodes(fmt.Sprint(arg))
		}
		l.log.Warn(l.nameNodes(msg), args...) //nolint:sloglint // the library's message
		return
	}
	l.log.Debug(msg, args...) //nolint:sloglint // the library's message
}

var keyReplacer = strings.NewReplacer("-", "_", " ", "_")

// toSlogArgs converts hclog's value types to strings, and its keys to snake case.
func toSlogArgs(args []any) []any {
	for i, a := range args {
		switch v := a.(type) {
		case hclog.Format:
			args[i] = fmt.Sprintf(v[0].(string), v[1:]...)
		case string:
			if i%2 == 0 {
				args[i] = keyReplacer.Replace(v)
			}
		case fmt.Stringer:
			args[i] = v.String()
		}
	}
	return args
}

// Trace implements hclog.Logger.
func (l *libraryLogger) Trace(msg string, args ...any) { l.Log(hclog.Trace, msg, args...) }

// Debug implements hclog.Logger.
func (l *libraryLogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }

// Info implements hclog.Logger.
func (l *libraryLogger) Info(msg string, args ...any) { l.Log(hclog.Info, msg, args...) }

// Warn implements hclog.Logger.
func (l *libraryLogger) Warn(msg string, args ...any) { l.Log(hclog.Warn, msg, args...) }

// Error implements hclog.Logger.
func (l *libraryLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

// With implements hclog.Logger.
func (l *libraryLogger) With(args ...any) hclog.Logger {
	c := *l
	c.with = slices.Concat(l.with, args)
	return &c
}
