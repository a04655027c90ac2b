package obs

import (
	"fmt"
	"io"
	"log/slog"
	"strings"

	"matriarch/internal/tty"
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
		return slog.String(a.Key, strings.ToLower(a.Value.String()))
	}
	return a
}
