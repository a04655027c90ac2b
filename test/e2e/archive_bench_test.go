//go:build bench

package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

const (
	benchSegments = 64
	requestDelay  = 100 * time.Millisecond
	// fillSegment writes about 1 MB of WAL, and completes the segment.
	fillSegment = "INSERT INTO filler SELECT md5(n::text) FROM generate_series(1, 10000) n; SELECT pg_switch_wal()"
	backlogSQL  = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
)

// startSlowS3 runs SeaweedFS behind a proxy that delays each request, and configures pgBackRest for it. Requests wait
// while the returned lock is held.
func startSlowS3(c *cluster.Cluster) *sync.RWMutex {
	t, dir, ip := c.T, makePostgresDir(c, "s3"), c.NewNode("s3", 0).IP
	c.Nodes = nil
	failOn(t, os.WriteFile(dir+".json", []byte(`{"identities":[{"name":"anonymous","actions":["Admin"]},`+
		`{"name":"a","credentials":[{"accessKey":"a","secretKey":"b"}],"actions":["Admin"]}]}`), 0o600))
	weed := exec.CommandContext(t.Context(), "weed", "server", "-dir="+dir, "-ip="+ip, "-ip.bind="+ip, "-s3",
		"-master.volumeSizeLimitMB=256", "-master.telemetry=false", "-volume.max=30", "-s3.config="+dir+".json")
	weed.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	failOn(t, weed.Start())
	gate := &sync.RWMutex{}
	front := httptest.NewTLSServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		gate.RLock()
		defer gate.RUnlock()
		time.Sleep(requestDelay)
		r.SetURL(&url.URL{Scheme: "http", Host: ip + ":8333"})
		r.Out.Host = r.In.Host // The request's signature covers the host.
	}})
	t.Cleanup(front.Close)
	c.Eventually("the bucket exists", func() error {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPut, front.URL+"/backups", nil)
		res, err := front.Client().Do(req)
		if err == nil && res.Body.Close() == nil && res.StatusCode != http.StatusOK {
			return errNotYet
		}
		return err
	})
	for name, value := range map[string]string{
		"REPO1_TYPE": "s3", "REPO1_PATH": "/bench", "REPO1_S3_BUCKET": "backups", "REPO1_S3_REGION": "us-east-1",
		"REPO1_S3_ENDPOINT": front.Listener.Addr().String(), "REPO1_S3_URI_STYLE": "path", "REPO1_S3_KEY": "a",
		"REPO1_S3_KEY_SECRET": "b", "REPO1_STORAGE_VERIFY_TLS": "n", "REPO1_BUNDLE": "y",
		"ARCHIVE_ASYNC": "y", "PROCESS_MAX": "4", "LOG_LEVEL_FILE": "off",
	} {
		t.Setenv("PGBACKREST_"+name, value)
	}
	return gate
}

// TestArchiveSpeed compares archiving and restoring with pgBackRest's asynchronous mode, on a slow S3 server. It needs
// SeaweedFS' program weed:
//
//	go test -tags bench -v -run TestArchiveSpeed ./test/e2e
func TestArchiveSpeed(t *testing.T) {
	c := cluster.New(t)
	gate, dir := startSlowS3(c), makePostgresDir(c, "bare")
	bare := func(script string) time.Duration {
		cmd := exec.Command("bash", "-ec", script)
		cmd.Dir, cmd.SysProcAttr = dir, cluster.AsPostgres(t)
		cmd.Env = append(os.Environ(), "PATH="+pgtest.Tools(t).Dir+":"+os.Getenv("PATH"), "PGHOST="+dir,
			"PGBACKREST_STANZA=bare", "PGBACKREST_PG1_SOCKET_PATH="+dir, "PGBACKREST_LOCK_PATH="+dir,
			"PGBACKREST_PG1_PATH="+filepath.Join(dir, "data"), "PGBACKREST_SPOOL_PATH="+dir)
		began := time.Now()
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", script, out)
		return time.Since(began)
	}
	await := func(query, want string) string {
		return fmt.Sprintf(`until [ "$(psql -XAtc "%s")" = %s ]; do sleep 0.2; done`, query, want)
	}
	bare(`initdb -D data -k; printf '%s\n' "listen_addresses=''" "unix_socket_directories='$PWD'" archive_mode=on \
		"archive_command='pgbackrest archive-push %p'" >>data/postgresql.conf
		pg_ctl -D data -l log start; createdb app; psql -Xc 'CREATE TABLE filler (t text)'
		pgbackrest stanza-create; pgbackrest backup`)
	defer bare("pg_ctl -D data stop -m immediate")
	gate.Lock()
	bare(fmt.Sprintf(`for i in $(seq %d); do psql -Xc "%s"; done`, benchSegments, fillSegment))
	gate.Unlock()
	bareArchive := bare(await(backlogSQL, "0"))
	bare("pg_ctl -D data stop; rm -r data")
	bareRestore := bare("pgbackrest restore --archive-mode=off; pg_ctl -D data -l log start\n" +
		await("SELECT pg_is_in_recovery()", "f"))
	t.Logf("pgBackRest alone: archiving %.1f s, restore %.1f s", bareArchive.Seconds(), bareRestore.Seconds())

	n := c.Bootstrap("n1", longLease)
	c.WaitPrimary(0).Exec("postgres", "CREATE TABLE filler (t text)")
	mustRun(t, n, "config", "set", "backup=pgbackrest", "restore_test_every=off")
	if jobs := os.Getenv("MATRIARCH_ARCHIVE_JOBS"); jobs != "" {
		mustRun(t, n, "config", "set", "archive_jobs="+jobs)
	}
	waitBackups(c, 1)
	gate.Lock()
	for range benchSegments {
		n.Exec("postgres", fillSegment)
	}
	gate.Unlock()
	began := time.Now()
	waitNumber(c, n, backlogSQL, 0)
	archive := time.Since(began)
	archivedInState(c)
	began = time.Now()
	mustRun(t, n, "backup", "test")
	restore := time.Since(began)
	t.Logf("Matriarch: archiving %.1f s (speed %.2f), restore %.1f s (speed %.2f)", archive.Seconds(),
		bareArchive.Seconds()/archive.Seconds(), restore.Seconds(), bareRestore.Seconds()/restore.Seconds())
}
