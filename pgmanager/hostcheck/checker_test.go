package hostcheck_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/hostcheck"
	"matriarch/test/harness/pgtest"
)

func execIn(p *pgtest.Node, database, sql string) {
	p.Must(p.Sessions.InDatabase(p.Ctx(), "prepare the test", database, func(c *pgx.Conn) error {
		_, err := c.Exec(p.Ctx(), "SET search_path = public; "+sql)
		return err
	}))
}

// findFaults reads the needs of all databases, and checks them.
func findFaults(t *testing.T, p *pgtest.Node) fsm.Conditions {
	t.Helper()
	reading, err := (&hostcheck.Reader{Sessions: p.Sessions}).Poll(p.Ctx(), time.Now())
	require.NoError(t, err)
	require.True(t, reading.IsComplete)
	faults, err := (&hostcheck.Checker{Sessions: p.Sessions}).Check(p.Ctx(), reading.Needs)
	require.NoError(t, err)
	return faults
}

func TestMissingFilesAndLocalesAreFound(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop")
	execIn(p, "shop", `CREATE FUNCTION handler() RETURNS language_handler
			AS '$libdir/plpgsql', 'plpgsql_call_handler' LANGUAGE c;
		CREATE FUNCTION bare() RETURNS language_handler AS 'plpgsql', 'plpgsql_call_handler' LANGUAGE c;
		ALTER EXTENSION plpgsql ADD FUNCTION handler();
		CREATE TEXT SEARCH DICTIONARY words (TEMPLATE = ispell, DictFile = ispell_sample, AffFile = ispell_sample,
			StopWords = english);
		CREATE COLLATION local (locale = 'C.UTF-8'); CREATE TABLE t (v text COLLATE local)`)
	require.Empty(t, findFaults(t, p))

	execIn(p, "shop", `UPDATE pg_proc SET probin = '$libdir/gone' WHERE proname = 'handler';
		UPDATE pg_ts_dict SET dictinitoption = replace(dictinitoption, 'english', 'gone') WHERE dictname = 'words';
		UPDATE pg_collation SET collcollate = 'xx_XX.UTF-8' WHERE collname = 'local'`)
	require.Equal(t, fsm.Conditions{
		fsm.HostNeedMissing.With("shop (collation local)", fsm.NeedLocale, "xx_XX.UTF-8"),
		fsm.HostNeedMissing.With("shop (extension plpgsql)", fsm.NeedLibrary, "$libdir/gone"),
		fsm.HostNeedMissing.With("shop (dictionary words)", fsm.NeedTextSearchFile, "gone.stop"),
	}, findFaults(t, p))
}

func TestVanishedTablespacesAndPreloadedLibrariesAreFound(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE ROLE shop")
	p.SQL(`ALTER ROLE shop SET session_preload_libraries = plpgsql, '$libdir/gone'`)
	p.Must(os.Symlink("/nowhere", p.Host.DataPath("pg_tblspc", "20001")))
	require.Equal(t, fsm.Conditions{
		fsm.HostNeedMissing.With("pg_tblspc", fsm.NeedTablespace, "20001"),
		fsm.HostNeedMissing.With("postgres (session_preload_libraries)", fsm.NeedLibrary, "$libdir/gone"),
	}, findFaults(t, p))
}

func TestOnlyCollationsInUseAreCompared(t *testing.T) {
	p := pgtest.Primary(t)
	major := p.Host.Tools().Version.Major()
	if major < 15 || !pgtest.Value[bool](p, "SELECT EXISTS (SELECT FROM pg_collation WHERE collname = 'en-x-icu')") {
		t.Skip("needs PostgreSQL 15 or later, built with ICU")
	}
	p.SQL("CREATE DATABASE shop TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C' LOCALE_PROVIDER icu ICU_LOCALE 'en'")
	execIn(p, "shop", `CREATE TABLE t (a text COLLATE "de-x-icu", b text); CREATE INDEX ON t (b COLLATE "sv-x-icu")`)
	want := []string{"shop has version old", "shop (collation de-x-icu) has", "shop (collation sv-x-icu) has"}
	if major >= 16 {
		execIn(p, "shop", `CREATE INDEX ON t (b COLLATE unicode)`)
		want = append(want, "shop (collation unicode) has")
	}
	require.Empty(t, findFaults(t, p))

	execIn(p, "shop", `UPDATE pg_collation SET collversion = 'old' WHERE collprovider = 'i';
		UPDATE pg_database SET datcollversion = 'old' WHERE datname = 'shop'`)
	faults := findFaults(t, p)
	require.Len(t, faults, len(want))
	for _, text := range want {
		require.Contains(t, fmt.Sprint(faults), text)
	}
}

func TestCollationThatCannotBeCheckedIsAnError(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop")
	shop := pgtest.Value[uint32](p, "SELECT oid FROM pg_database WHERE datname = 'shop'")
	check := func(database uint32) error {
		need := fsm.HostNeed{Kind: fsm.NeedICULocale, Name: "de", Version: "1", Database: database, Collation: 99999}
		faults, err := (&hostcheck.Checker{Sessions: p.Sessions}).Check(p.Ctx(), []fsm.HostNeed{need})
		require.Empty(t, faults)
		return err
	}
	require.NoError(t, check(shop), "a standby may not have replayed the collation")
	require.NoError(t, check(99999), "a standby may not have replayed the database")
	p.SQL("ALTER DATABASE shop ALLOW_CONNECTIONS false")
	require.ErrorContains(t, check(shop), "could not check a collation")
}

func TestPollEntersOnlyChangedDatabases(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("CREATE DATABASE shop")
	p.SQL("CREATE DATABASE quiet")
	reader := &hostcheck.Reader{Sessions: p.Sessions}
	now := time.Now().Add(time.Hour)
	poll := func() string {
		now = now.Add(time.Hour)
		reading, err := reader.Poll(p.Ctx(), now)
		require.NoError(t, err)
		return fmt.Sprint(reading.Needs)
	}
	poll()
	p.SQL("UPDATE pg_database SET datctype = 'xx_XX' WHERE datname = 'quiet'") // Every login there now fails.
	execIn(p, "shop", `CREATE FUNCTION f() RETURNS language_handler AS 'plpgsql', 'plpgsql_call_handler' LANGUAGE c`)
	p.Eventually("finds the function", func(pgmanager.Observation) bool {
		return strings.Contains(poll(), "shop (function f)")
	})
}

func TestOutputPluginOfANewSlotIsNeeded(t *testing.T) {
	p := pgtest.Primary(t)
	reader := &hostcheck.Reader{Sessions: p.Sessions}
	now := time.Now().Add(time.Hour)
	_, err := reader.Poll(p.Ctx(), now)
	require.NoError(t, err)
	p.SQL("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
	reading, err := reader.Poll(p.Ctx(), now.Add(time.Hour))
	require.NoError(t, err)
	require.Contains(t, reading.Needs,
		fsm.HostNeed{Kind: fsm.NeedLibrary, Name: "test_decoding", Users: "postgres (output plugin of a slot)"})
}

func TestManyNeedsOfOneKindDisplaceNoOther(t *testing.T) {
	p := pgtest.Primary(t)
	execIn(p, "postgres", `DO $$ BEGIN FOR i IN 1..250 LOOP
			EXECUTE format('CREATE FUNCTION f%s() RETURNS language_handler
				AS ''plpgsql'', ''plpgsql_call_handler'' LANGUAGE c', i);
		END LOOP; END $$;
		UPDATE pg_proc SET probin = proname WHERE probin = 'plpgsql';
		CREATE TEXT SEARCH DICTIONARY words (TEMPLATE = simple, StopWords = english)`)
	reading, err := (&hostcheck.Reader{Sessions: p.Sessions}).Poll(p.Ctx(), time.Now())
	require.ErrorContains(t, err, "only 200 are checked")
	require.Len(t, reading.Needs, fsm.MaxHostNeeds)
	require.Contains(t, fmt.Sprint(reading.Needs), "english.stop")
}

func TestNewHostIsCheckedWithoutServer(t *testing.T) {
	needs := []fsm.HostNeed{
		{Kind: fsm.NeedLocale, Name: "xx_XX.UTF-8", Users: "a"},
		{Kind: fsm.NeedLocale, Name: "C.UTF-8", Users: "b"},
		{Kind: fsm.NeedLocale, Name: "C.UTF-8", Version: "1.0", Users: "c"},
		{Kind: fsm.NeedLibrary, Name: "$libdir/plpgsql", Users: "d"},
		{Kind: fsm.NeedLibrary, Name: "$libdir/gone", Users: "e"},
	}
	faults := hostcheck.CheckNewHost(t.Context(), pgtest.Tools(t), needs)
	require.Len(t, faults, 3)
	require.Equal(t, fsm.HostNeedMissing.With("a", fsm.NeedLocale, "xx_XX.UTF-8"), faults[0])
	require.Contains(t, faults[1].String(), "the collation in c has version 1.0")
	require.Equal(t, fsm.HostNeedMissing.With("e", fsm.NeedLibrary, "$libdir/gone"), faults[2])
}

func TestOnlyAnOlderPackageOfAnExtensionIsAFault(t *testing.T) {
	p := pgtest.Primary(t)
	execIn(p, "postgres", "CREATE EXTENSION hstore")
	require.Empty(t, findFaults(t, p))
	for version, isFault := range map[string]bool{"0.9": false, "1.4": false, "1.100": true, "9.0-1": true} {
		p.SQL("UPDATE pg_extension SET extversion = $1 WHERE extname = 'hstore'", version)
		var want fsm.Conditions
		if isFault {
			want.Add(fsm.HostNeedMissing.With("postgres (extension hstore)", fsm.NeedExtension, "hstore "+version))
		}
		require.Equal(t, want, findFaults(t, p), version)
	}
}

func TestNewHostWithAnotherSortOrderIsFound(t *testing.T) {
	needs := []fsm.HostNeed{{Kind: fsm.NeedSortOrder, Name: "C.UTF-8", Version: "order-0", Users: "a"}}
	require.True(t, hostcheck.CheckNewHost(t.Context(), pgtest.Tools(t), needs).Has(fsm.CollationMismatch))
}

func TestForeignServersAreListedAndAreNoFault(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL(`CREATE FOREIGN DATA WRAPPER unused; CREATE FOREIGN DATA WRAPPER remote;
		CREATE SERVER erp FOREIGN DATA WRAPPER remote`)
	reading, err := (&hostcheck.Reader{Sessions: p.Sessions}).Poll(p.Ctx(), time.Now())
	require.NoError(t, err)
	require.Contains(t, reading.Needs,
		fsm.HostNeed{Kind: fsm.NeedForeignServer, Name: "remote", Users: "postgres (server erp)"})
	require.NotContains(t, fmt.Sprint(reading.Needs), "unused")
	require.Empty(t, findFaults(t, p))
}

func TestEnabledSubscriptionIsListedAndIsNoFault(t *testing.T) {
	p := pgtest.Primary(t)
	listNeeds := func() []fsm.HostNeed {
		reading, err := (&hostcheck.Reader{Sessions: p.Sessions}).Poll(p.Ctx(), time.Now())
		require.NoError(t, err)
		return reading.Needs
	}
	publisher := fsm.HostNeed{Kind: fsm.NeedPublisher, Name: "any", Users: "postgres (subscription erp)"}
	p.SQL("CREATE SUBSCRIPTION erp CONNECTION 'host=/nonexistent' PUBLICATION orders WITH (connect = false)")
	require.NotContains(t, listNeeds(), publisher)
	p.SQL("ALTER SUBSCRIPTION erp ENABLE")
	require.Contains(t, listNeeds(), publisher)
	require.Empty(t, findFaults(t, p))
}
