package pgadapter

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/pgtest"
)

func TestPrimaryRecordsItsNeedsOnceAndThenRests(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL(`CREATE FUNCTION public.f() RETURNS language_handler AS 'plpgsql', 'plpgsql_call_handler' LANGUAGE c`)
	p.SQL(`UPDATE pg_proc SET probin = 'gone' WHERE proname = 'f'`)
	s := fsm.NewState()
	s.Cluster.ActiveProtocol = fsm.HostNeedsProtocol
	records := 0
	k := New(Config{
		Instance: p.Instance, State: func() *fsm.State { return s },
		Submit: func(_ context.Context, c fsm.Command) (fsm.Result, error) {
			records++
			s.Groups[0] = fsm.Group{Host: c.(fsm.HostNeedsObserved).Host}
			return fsm.Result{OK: true}, nil
		},
	}).Host
	seen, now := hostObservation{postmaster: 1, position: 1, openIn: pgtest.Epoch(1)}, time.Now()
	for range 2 {
		require.NoError(t, k.update(p.Ctx(), seen, now))
	}
	want := fsm.Conditions{fsm.HostNeedMissing.With("postgres (function f)", fsm.NeedLibrary, "gone")}
	require.Equal(t, want, s.Groups[0].Host.PrimaryFaults)
	require.NoError(t, k.update(p.Ctx(), seen, now))
	require.Equal(t, 1, records)

	p.SQL("DROP FUNCTION public.f()")
	for k.Faults() != nil {
		now = now.Add(time.Minute)
		seen.position++
		require.NoError(t, k.update(p.Ctx(), seen, now))
	}
	for !k.reading.IsCurrent {
		now = now.Add(time.Minute)
		require.NoError(t, k.update(p.Ctx(), seen, now))
	}
	require.Empty(t, s.Groups[0].Host.PrimaryFaults)

	p.Stop(syscall.SIGQUIT)
	require.NoError(t, k.update(p.Ctx(), seen, k.checkedAt.Add(time.Minute)), "an idle server gets no query")
}

func TestElectionWaitsForTheFirstCheckOfAServer(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop ALLOW_CONNECTIONS false")
	shop := pgtest.Value[uint32](p, "SELECT oid FROM pg_database WHERE datname = 'shop'")
	s := fsm.NewState()
	s.Groups[0] = fsm.Group{Host: fsm.HostNeeds{Needs: []fsm.HostNeed{
		{Kind: fsm.NeedLocale, Name: "C.UTF-8", Version: "1.0", Database: shop, Collation: 99999},
	}}}
	k := New(Config{Instance: p.Instance, State: func() *fsm.State { return s }}).Host
	now := time.Now()
	_, err := k.checkForElection(p.Ctx(), now)
	require.ErrorContains(t, err, "has not been checked")

	fault, err := k.checkForElection(p.Ctx(), now.Add(firstCheckLimit))
	require.NoError(t, err)
	require.True(t, fault.Is(fsm.CollationMismatch), "the C library's version is compared without the server")

	_, err = k.check(p.Ctx(), nil, now)
	require.NoError(t, err)
	fault, err = k.checkForElection(p.Ctx(), now)
	require.NoError(t, err)
	require.Zero(t, fault, "an earlier check of the same server counts")
}

func TestUncheckedICUCollationIsNotAssumedToMatch(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop ALLOW_CONNECTIONS false")
	shop := pgtest.Value[uint32](p, "SELECT oid FROM pg_database WHERE datname = 'shop'")
	s := fsm.NewState()
	s.Groups[0] = fsm.Group{Host: fsm.HostNeeds{Needs: []fsm.HostNeed{
		{Kind: fsm.NeedICULocale, Name: "en", Version: "1", Users: "a default that the server has compared"},
		{Kind: fsm.NeedICULocale, Name: "de", Version: "1", Database: shop, Collation: 99999, Users: "shop"},
	}}}
	k := New(Config{Instance: p.Instance, State: func() *fsm.State { return s }}).Host
	now := time.Now()
	_, err := k.check(p.Ctx(), s.Groups[0].Host.Needs, now)
	require.Error(t, err)
	fault, err := k.checkForElection(p.Ctx(), now.Add(firstCheckLimit))
	require.NoError(t, err)
	require.Contains(t, fault.String(), "in shop has version 1, but this host provides version unknown")

	p.SQL("ALTER DATABASE shop ALLOW_CONNECTIONS true")
	_, err = k.check(p.Ctx(), s.Groups[0].Host.Needs, now)
	require.NoError(t, err)
	fault, err = k.checkForElection(p.Ctx(), now.Add(firstCheckLimit))
	require.NoError(t, err)
	require.Zero(t, fault)
}

func TestGroupsWithEqualEpochsNeedDifferentConfirmations(t *testing.T) {
	c, epoch := fsm.Cluster{ID: "cluster"}, pgtest.Epoch(2)
	require.NotEqual(t, formatChangeID(c, 0, epoch), formatChangeID(c, 1, epoch))
}

func storeIndexOrder(p *pgtest.Node, order string) {
	p.SQL("ALTER ROLE matriarch_manager IN DATABASE template0 SET matriarch.index_order = '" + order + "'")
}

func TestAnotherOrderOfCUTF8NeedsAnElection(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'")
	s := fsm.NewState()
	s.Cluster.ActiveProtocol = fsm.HostNeedsProtocol
	startAgent := func() *HostKeeper {
		return New(Config{
			Instance: p.Instance, State: func() *fsm.State { return s },
			Submit: func(_ context.Context, c fsm.Command) (fsm.Result, error) {
				s.Groups[0] = fsm.Group{Host: c.(fsm.HostNeedsObserved).Host}
				return fsm.Result{OK: true}, nil
			},
		}).Host
	}
	serve := func(epoch uint64) (order string) {
		k := startAgent()
		for range 2 {
			seen := hostObservation{postmaster: 1, openIn: pgtest.Epoch(epoch)}
			require.NoError(t, k.update(p.Ctx(), seen, time.Now()))
		}
		recorded := s.Groups[0].Host
		require.Empty(t, recorded.PrimaryFaults)
		return recorded.Needs[slices.IndexFunc(recorded.Needs, isSortOrder)].Version
	}
	findFaults := func() fsm.Conditions {
		k := startAgent()
		require.NoError(t, k.update(p.Ctx(), hostObservation{postmaster: 1}, time.Now()))
		return k.Faults()
	}
	first := serve(1)
	require.NotEmpty(t, first)
	require.Empty(t, findFaults())
	require.True(t, pgtest.Value[bool](p, "SELECT EXISTS (SELECT FROM pg_db_role_setting "+
		"WHERE 'matriarch.index_order="+first+"' = ANY (setconfig))"), "a backup contains the order")

	needs := s.Groups[0].Host.Needs
	listOutdated := func() []fsm.HostNeed {
		outdated, _ := s.Groups[0].Host.ListOutdatedIndexes()
		return outdated
	}
	require.Empty(t, listOutdated())
	for i, need := range needs {
		if need.Version == first {
			needs[i].Version = "former" // The host has been upgraded since the record.
		}
	}
	storeIndexOrder(p, "former")
	require.Equal(t, "former", serve(1), "only the agent has restarted")
	require.True(t, findFaults().Has(fsm.CollationMismatch))
	require.Equal(t, first, serve(2))
	require.Empty(t, findFaults())

	serve(3)
	require.Len(t, listOutdated(), 1, "the indexes have not been rebuilt")
	require.Contains(t, listOutdated()[0].Users, "shop")
	confirm := func(value string) {
		for _, database := range []string{"shop", "postgres", "template1"} {
			p.SQL("ALTER DATABASE " + database + " SET " + fsm.SortOrderParameter + " = '" + value + "'")
		}
	}
	confirm(listOutdated()[0].Version)
	serve(3)
	require.Empty(t, listOutdated())

	p.SQL("CREATE DATABASE later TEMPLATE shop")
	serve(4)
	require.Empty(t, listOutdated(), "a new database needs no confirmation")

	storeIndexOrder(p, "other@5") // Another host has been the primary.
	serve(6)
	require.Len(t, listOutdated(), 1, "a return to the former host repairs nothing")
	require.Contains(t, listOutdated()[0].Users, "shop", "the earlier confirmation does not count")
}

func TestBackupKeepsItsOrderAndUnreadableDatabaseCanBeConfirmed(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'")
	p.SQL("CREATE DATABASE locked")
	storeIndexOrder(p, "former")
	holder, err := p.Sessions.ConnectToDatabase(p.Ctx(), "locked")
	require.NoError(t, err)
	defer holder.Close(p.Ctx())
	_, err = holder.Exec(p.Ctx(), "BEGIN; LOCK pg_foreign_server")
	require.NoError(t, err)
	s := fsm.NewState() // A cluster that was created from a backup has no record.
	s.Cluster.ActiveProtocol = fsm.HostNeedsProtocol
	k := New(Config{
		Instance: p.Instance, State: func() *fsm.State { return s },
		Submit: func(_ context.Context, c fsm.Command) (fsm.Result, error) {
			s.Groups[0] = fsm.Group{Host: c.(fsm.HostNeedsObserved).Host}
			return fsm.Result{OK: true}, nil
		},
	}).Host
	seen := hostObservation{postmaster: 1, openIn: pgtest.Epoch(1)}
	require.NoError(t, k.update(p.Ctx(), seen, time.Now()))
	listOutdated := func() []fsm.HostNeed {
		require.ErrorContains(t, k.update(p.Ctx(), seen, time.Now()), "database locked")
		outdated, _ := s.Groups[0].Host.ListOutdatedIndexes()
		return outdated
	}
	require.Len(t, listOutdated(), 1)
	confirmation := " SET " + fsm.SortOrderParameter + " = '" + listOutdated()[0].Version + "'"
	for _, database := range []string{"shop", "postgres", "template1"} {
		p.SQL("ALTER DATABASE " + database + confirmation)
	}
	require.Equal(t, "locked", listOutdated()[0].Users)
	p.SQL("ALTER DATABASE locked" + confirmation)
	require.Empty(t, listOutdated())
}

func TestFailedReadKeepsOrdersAndForeignServers(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop")
	holder, err := p.Sessions.ConnectToDatabase(p.Ctx(), "shop")
	require.NoError(t, err)
	defer holder.Close(p.Ctx())
	_, err = holder.Exec(p.Ctx(), "BEGIN; LOCK pg_foreign_server")
	require.NoError(t, err)
	recorded := []fsm.HostNeed{
		{Kind: fsm.NeedIndexOrder, Name: "C.UTF-8", Version: "former", Users: "shop"},
		{Kind: fsm.NeedForeignServer, Name: "postgres_fdw", Users: "shop"},
		{Kind: fsm.NeedSortOrder, Name: "C.UTF-8", Version: "former", Users: "shop"},
	}
	s := fsm.NewState()
	s.Cluster.ActiveProtocol = fsm.HostNeedsProtocol
	s.Groups[0] = fsm.Group{Host: fsm.HostNeeds{Needs: recorded}}
	k := New(Config{
		Instance: p.Instance, State: func() *fsm.State { return s },
		Submit: func(_ context.Context, c fsm.Command) (fsm.Result, error) {
			s.Groups[0] = fsm.Group{Host: c.(fsm.HostNeedsObserved).Host}
			return fsm.Result{OK: true}, nil
		},
	}).Host
	seen := hostObservation{postmaster: 1, openIn: pgtest.Epoch(1)}
	require.NoError(t, k.update(p.Ctx(), seen, time.Now()))
	require.ErrorContains(t, k.update(p.Ctx(), seen, time.Now()), "database shop")
	require.Contains(t, s.Groups[0].Host.Needs, recorded[1])
	outdated, _ := s.Groups[0].Host.ListOutdatedIndexes()
	require.Len(t, outdated, 1)
	require.Contains(t, outdated[0].Users, "shop")

	_, err = holder.Exec(p.Ctx(), "COMMIT")
	require.NoError(t, err)
	require.NoError(t, k.update(p.Ctx(), seen, time.Now().Add(time.Hour)))
	require.NotContains(t, s.Groups[0].Host.Needs, recorded[1])
}

func TestCandidateOfASwitchoverChecksItsHostInAdvance(t *testing.T) {
	p := pgtest.Primary(t)
	file := filepath.Join(p.Host.DataDir, "library.so")
	require.NoError(t, os.WriteFile(file, nil, 0o644))
	needs := []fsm.HostNeed{{Kind: fsm.NeedLibrary, Name: file}}
	op := &fsm.Operation{ID: "first", Kind: fsm.Switchover, Phase: fsm.Pause, To: self}
	s := fsm.NewState()
	s.Groups[0] = fsm.Group{Lease: fsm.Lease{Holder: other}, Op: op, Host: fsm.HostNeeds{Needs: needs}}
	k := New(Config{Self: self, Instance: p.Instance, State: func() *fsm.State { return s }}).Host
	k.checkAsCandidate(p.Ctx(), time.Now())
	require.NoError(t, os.Remove(file))

	fault, err := k.checkForElection(p.Ctx(), time.Now())
	require.NoError(t, err)
	require.Zero(t, fault, "the election makes no check while clients wait")

	op.ID = "second"
	fault, err = k.checkForElection(p.Ctx(), time.Now())
	require.NoError(t, err)
	require.True(t, fault.Is(fsm.HostNeedMissing), "the check counts only for its own switchover")
}
