package settings

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/host"
)

// sharedMemorySizeSince is the first major version that can compute the size of its shared memory without a start.
const sharedMemorySizeSince = 15

// validateMemory refuses the changes that enlarge the server's shared memory, if the result exceeds the host's memory.
// It sets their field Refused. The size omits the memory of extensions, because a validation must load no library.
func (v *Validator) validateMemory(ctx context.Context, c *pgx.Conn, changes []Change, next ClusterParameters) error {
	isCandidate := func(ch Change) bool { return ch.When == AtRestart && !ch.Default && ch.Refused == "" }
	if v.host.Tools().Version.Major() < sharedMemorySizeSince || !slices.ContainsFunc(changes, isCandidate) {
		return nil
	}
	rows, _ := c.Query(ctx, `SELECT name FROM pg_settings
		WHERE context = 'postmaster' AND vartype = 'integer' AND name !~ '\.'`)
	sizing, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}
	// sizeWithout computes the size with all accepted changes except the named ones.
	sizeWithout := func(except ...string) (uint64, error) {
		s := v.files.Effective(Desired{})
		changed := map[string]string{}
		for _, ch := range changes {
			switch {
			case slices.Contains(except, ch.Name) || ch.Refused != "":
			case ch.Default:
				delete(s.Parameters, ch.Name)
			default:
				s.Parameters[ch.Name], changed[ch.Name] = next.Parameters[ch.Name], next.Parameters[ch.Name]
			}
		}
		values := v.files.readValues(v.host.ConfigFile())
		maps.Copy(values, s.Managed())
		maps.Copy(values, v.files.readValues(v.host.DataPath(host.AutoConfName)))
		maps.Copy(values, changed) // An overridden value takes effect when the override is removed.
		maps.DeleteFunc(values, func(name, _ string) bool { return !slices.Contains(sizing, name) })
		return computeSharedMemory(ctx, v.host, values)
	}
	need, err := sizeWithout()
	if err != nil || need <= hostMemory() {
		return err
	}
	why := "PostgreSQL cannot allocate the shared memory for this value"
	if need != math.MaxUint64 {
		why = fmt.Sprintf("PostgreSQL would need %d MB of shared memory, but this host has %d MB",
			need>>20, hostMemory()>>20)
	}
	var candidates []string
	for _, ch := range changes {
		if isCandidate(ch) && slices.Contains(sizing, ch.Name) {
			candidates = append(candidates, ch.Name)
		}
	}
	causes, err := findMemoryCauses(candidates, need, sizeWithout)
	for i, ch := range changes {
		if slices.Contains(causes, ch.Name) {
			changes[i].Refused = why
		}
	}
	return err
}

// findMemoryCauses returns the changed parameters without which the server would need less shared memory than need. If
// several values each overflow the computation, omitting one changes nothing, and all candidates count. None counts if
// the server needs as much without any of them, so that an operator can still reduce an excessive size.
func findMemoryCauses(
	candidates []string, need uint64, sizeWithout func(...string) (uint64, error),
) (causes []string, err error) {
	for _, name := range candidates {
		if without, err := sizeWithout(name); err != nil {
			return nil, err
		} else if without < need {
			causes = append(causes, name)
		}
	}
	if len(causes) > 0 || len(candidates) < 2 {
		return causes, nil
	}
	if without, err := sizeWithout(candidates...); err != nil || without >= need {
		return nil, err
	}
	return candidates, nil
}

// computeSharedMemory returns how many bytes of shared memory a server with the given parameters would need. It returns
// math.MaxUint64 if PostgreSQL cannot compute the size, as after an overflow. Nothing is allocated.
func computeSharedMemory(ctx context.Context, h *host.Host, values map[string]string) (size uint64, err error) {
	size = math.MaxUint64
	err = withTrialDirectory(h, values, nil, func(dir string) error {
		out, _ := h.RunTool(ctx, "postgres", "-D", dir, "-C", "shared_memory_size") // A failure prints no number.
		if megabytes, err := strconv.ParseUint(strings.TrimSpace(string(out)), 10, 32); err == nil {
			size = megabytes << 20
		}
		return ctx.Err()
	})
	return size, err
}
