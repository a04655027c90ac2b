package main

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
)

func millisecond(n int64) time.Time { return time.UnixMilli(n) }

func counterWrite(value, from, to int64) counterOp {
	return counterOp{client: "retry-0", isWrite: true, value: value, from: millisecond(from), to: millisecond(to)}
}

func counterRead(value, from, to int64) counterOp {
	return counterOp{client: "direct-h1", value: value, from: millisecond(from), to: millisecond(to)}
}

func TestFindWrongReads(t *testing.T) {
	write, read := counterWrite, counterRead
	pending := counterOp{isWrite: true, value: 2, from: millisecond(2)}
	for name, tt := range map[string]struct {
		ops  []counterOp
		want int
	}{
		"current read":                    {[]counterOp{read(0, 0, 1), write(1, 2, 3), read(1, 4, 5)}, 0},
		"reads during a write":            {[]counterOp{write(1, 0, 9), read(0, 1, 2), read(1, 3, 4)}, 0},
		"delayed answer":                  {[]counterOp{read(0, 0, 9), write(1, 1, 2), read(1, 3, 4)}, 0},
		"unacknowledged write is missing": {[]counterOp{write(1, 0, 1), pending, read(1, 3, 4)}, 0},
		"unacknowledged write appears":    {[]counterOp{write(1, 0, 1), pending, read(2, 3, 4)}, 0},
		"replaced primary answers":        {[]counterOp{write(1, 0, 1), read(0, 2, 3), read(0, 4, 5)}, 2},
		"unreplicated write disappears":   {[]counterOp{write(1, 0, 1), pending, read(2, 3, 4), read(1, 5, 6)}, 1},
		"value from the future":           {[]counterOp{read(1, 0, 1), read(0, 2, 3), write(1, 4, 5)}, 1},
		"value that was never written":    {[]counterOp{read(7, 0, 1)}, 1},
	} {
		require.Len(t, findWrongReads(tt.ops), tt.want, name)
	}
	require.Equal(t, []int64{1}, listAcknowledgedValues([]counterOp{write(1, 0, 1), pending, read(2, 3, 4)}))
	require.Equal(t, "\ndirect-h1: 2 wrong reads from 00:00:00.002 to 00:00:00.005; first h1 answered 0, "+
		"but retry-0 had 1 at 00:00:00.001",
		formatWrongReads(findWrongReads([]counterOp{write(1, 0, 1), read(0, 4, 5), read(0, 2, 3)})))
}

func TestFindWrongReadsAgreesWithPorcupine(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 1))
	outcomes := map[bool]int{}
	for range 2000 {
		ops := []counterOp{counterWrite(1, 5, 5+rnd.Int64N(10)), {isWrite: true, value: 2, from: millisecond(15)}}
		for range 3 {
			from := rnd.Int64N(25)
			ops = append(ops, counterRead(rnd.Int64N(3), from, from+rnd.Int64N(10)))
		}
		var history []porcupine.Operation
		for _, op := range ops {
			converted := porcupine.Operation{
				Input: registerOp{kind: "read"}, Output: registerResult{known: true, v: op.value},
				Call: op.from.UnixMilli(), Return: op.to.UnixMilli(),
			}
			if op.isWrite {
				converted.Input = registerOp{kind: "write", v: op.value}
			}
			if op.to.IsZero() {
				converted.Return = math.MaxInt64
			}
			history = append(history, converted)
		}
		isLinearizable := porcupine.CheckOperations(registerModel, history)
		require.Equal(t, isLinearizable, len(findWrongReads(ops)) == 0, "%+v", ops)
		outcomes[isLinearizable]++
	}
	require.Len(t, outcomes, 2)
}

func TestOnlyAnAbsentAgentExcusesARead(t *testing.T) {
	for name, tt := range map[string]struct {
		kind     string
		host     int
		answered int64
		want     bool
	}{
		"frozen agent":            {"stop agent", h1, 12_000, true},
		"just thawed host":        {"freeze host", h1, 18_500, true},
		"long after the thaw":     {"freeze host", h1, 19_500, false},
		"before the fault":        {"stop agent", h1, 9_000, false},
		"agent of another host":   {"stop agent", h2, 12_000, false},
		"killed agent":            {"kill agent", h1, 12_000, true},
		"agent that runs again":   {"kill agent", h1, 15_000, false},
		"cut with a normal agent": {"cut node", h1, 12_000, false},
		"frozen sentinel":         {"stop sentinel", h1, 12_000, false},
	} {
		faults := []injectedFault{{at(0, 8*time.Second, tt.kind, tt.host), millisecond(10_000), tt.host}}
		require.Equal(t, tt.want, counterRead(1, 0, tt.answered).isExcused(faults), name)
	}
}

func TestWrongReadFailsACase(t *testing.T) {
	r := caseResult{system: matriarchSystem, failure: failure{limits: hostLimits}}
	r.WrongReads = 3
	require.True(t, r.failsRun())
	require.Contains(t, r.formatLine(), "3 stale or wrong reads")
}
