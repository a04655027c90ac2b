package settings

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
)

// mayHoldSecret matches the parameters whose value must not appear on a command line. PostgreSQL accepts any text for
// them.
var mayHoldSecret = regexp.MustCompile(`(_command|conninfo)$`)

// ValidateNodeParameters has PostgreSQL check the parameters in the node's configuration file, and returns an error for
// each that it refuses. It needs neither a server nor a data directory, and loads no library. It therefore cannot check
// the parameters of extensions. The result err means that PostgreSQL could not be asked.
func ValidateNodeParameters(ctx context.Context, h *host.Host) (refusals []error, err error) {
	return ValidateParameters(ctx, h, "postgresql.parameters.")
}

// ValidateParameters is ValidateNodeParameters with another text before the name in each refusal.
func ValidateParameters(ctx context.Context, h *host.Host, prefix string) (refusals []error, err error) {
	refuse := func(name, why string) {
		refusals = append(refusals, fmt.Errorf("%s%s: %s", prefix, name, why))
	}
	s, values := FromConfig(h.Config, Desired{}), map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(s.Parameters)) {
		switch value := s.Parameters[name]; {
		case strings.Contains(name, "."), s.ValidateParameter(name) != nil, s.IsReserved(name):
		case mayHoldSecret.MatchString(name):
			values[name] = ""
		case strings.HasSuffix(name, "_preload_libraries") && s.Parameters["dynamic_library_path"] == "":
			if len(h.Tools().MissingLibraries(name, value)) > 0 { // The error must not reveal the value.
				refuse(name, "names a library that is not installed in "+h.Tools().LibraryDir())
			}
			fallthrough
		default:
			values[name] = value
		}
	}
	parse := func(values map[string]string) error {
		args := slices.Concat([]string{"-D", "/"}, host.SettingArgs(values),
			[]string{"-c", "config_file=/dev/null", "-C", "port"})
		_, err := h.RunTool(ctx, "postgres", args...)
		return err
	}
	if len(values) == 0 || parse(values) == nil {
		return refusals, nil
	}
	if err := parse(nil); err != nil {
		return refusals, err
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if err := parse(map[string]string{name: values[name]}); ctx.Err() != nil {
			return refusals, ctx.Err()
		} else if err != nil {
			refuse(name, "PostgreSQL rejects it: "+quoteFatal(err))
		}
	}
	return refusals, nil
}

// ValidateNodeRules has PostgreSQL load the pg_hba.conf lines in the node's configuration file, and returns an error
// for each line that it refuses. The result err means that PostgreSQL could not be asked, for example because the node
// has no data directory yet.
func ValidateNodeRules(ctx context.Context, h *host.Host) (refusals []error, err error) {
	refused, err := validateRules(ctx, h, nil, h.HBA)
	for _, c := range refused {
		line := fsm.ParseAuthLine(c.New)
		if strings.Contains(c.New, "=") { // An operator sees this error after a reload.
			c.Refused = "PostgreSQL rejects the line; its error message is hidden, because it may quote a password"
		}
		refusals = append(refusals, fmt.Errorf("postgresql.hba: %q: %s", line.WithoutOptions(), c.Refused))
	}
	return refusals, err
}

// quoteFatal returns PostgreSQL's fatal message from the error of a program, or else the whole error.
func quoteFatal(err error) string {
	if match := fatalMessage.FindStringSubmatch(err.Error()); match != nil {
		return strings.TrimSpace(match[1])
	}
	return err.Error()
}
