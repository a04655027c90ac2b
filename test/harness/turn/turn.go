// Package turn lets tests take turns: a run plays some of them, or some cases of one, and the next run others.
//
// Called by: tests that are long because they run real servers, and the simulation. `make soak` plays everything.
//
// It must never hide what it left out: a test says which others this run plays, and with which seed the run is repeated.
package turn

import (
	"flag"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// Soaking reports whether `make soak` runs, which plays everything.
func Soaking() bool { return os.Getenv("MATRIARCH_SOAK") != "" }

// Long skips a test that only `make soak` runs.
func Long(t testing.TB) {
	t.Helper()
	if !Soaking() {
		t.Skip("takes long: `make soak` runs it")
	}
}

// Seed draws what is played when not everything is. MATRIARCH_SEED repeats a run's choices; `make test` derives it from the sources,
// so that two runs of the same sources play the same.
var Seed = sync.OnceValue(func() uint64 {
	if s, err := strconv.ParseUint(os.Getenv("MATRIARCH_SEED"), 10, 64); err == nil {
		return s
	}
	return uint64(time.Now().UnixNano()) % 100_000
})

// Property checks a property with random cases. They are drawn by Seed, unless -rapid.seed says otherwise.
func Property(t *testing.T, prop func(*rapid.T)) {
	t.Helper()
	if f := flag.Lookup("rapid.seed"); f.Value.String() == "0" {
		if err := f.Value.Set(strconv.FormatUint(Seed()+1, 10)); err != nil {
			t.Fatal(err)
		}
	}
	rapid.Check(t, prop)
}

// Pick chooses so many of a test's cases, others in each run, so that all are played in time. `make soak` plays them all.
func Pick[T any](t testing.TB, count int, cases []T) []T {
	t.Helper()
	if Soaking() || count >= len(cases) {
		return cases
	}
	h := fnv.New64a()
	_, _ = h.Write([]byte(t.Name()))
	chosen := rand.New(rand.NewPCG(Seed(), h.Sum64())).Perm(len(cases))[:count] //nolint:gosec // replayable on purpose
	slices.Sort(chosen)
	t.Logf("plays %d of %d cases: %v; MATRIARCH_SEED=%d plays the same", count, len(cases), chosen, Seed())
	var out []T
	for _, i := range chosen {
		out = append(out, cases[i])
	}
	return out
}

// Take skips a test in the runs that play others of its family: each plays so many of them. `make soak` plays them all.
func Take(t testing.TB, count int, family ...string) {
	t.Helper()
	if !slices.Contains(family, t.Name()) {
		t.Fatalf("no run would play this test: add it to its family %v", family)
	}
	if Soaking() {
		return
	}
	r := rand.New(rand.NewPCG(Seed(), uint64(len(family)))) //nolint:gosec // replayable on purpose
	family = slices.Clone(family)
	r.Shuffle(len(family), func(i, j int) { family[i], family[j] = family[j], family[i] })
	if !slices.Contains(family[:count], t.Name()) {
		t.Skipf("this run plays %v; MATRIARCH_SEED=%d plays the same, `make soak` all", family[:count], Seed())
	}
}
