package backup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/stretchr/testify/require"
)

// testDamagedPage checks that a backup which reads a page with a wrong checksum is not usable, and names the file.
func testDamagedPage(s *site) {
	const file = "base/1/1255" // The catalog pg_proc of template1, which no session reads.
	s.Stop(syscall.SIGINT)
	f, err := os.OpenFile(filepath.Join(s.Data(), file), os.O_WRONLY, 0)
	s.must(err)
	_, err = f.WriteAt([]byte("damage"), 8000)
	s.must(errors.Join(err, f.Close()))
	s.Start()

	before, err := s.List(s.ctx())
	s.must(err)
	created := s.Create(s.ctx(), true, nil)
	after, err := s.List(s.ctx())
	s.must(err)
	if errors.Is(created, ErrChecksums) && len(after) == len(before) {
		return
	}
	namesFile := func(b Backup) bool { return strings.Contains(b.Failed, file) }
	if created != nil || !slices.ContainsFunc(after, namesFile) {
		s.t.Errorf("error %v, backups %+v; want ErrChecksums or a failed backup that names %s", created, after, file)
	}
}

// testCompressedBarmanBackup verifies a backup in tar format, which pg_verifybackup reads only from version 18 on.
func testCompressedBarmanBackup(s *site) {
	if s.kind.script != "barman.sh" {
		return
	}
	path := s.repository + ".home/.barman.conf"
	plain, err := os.ReadFile(path)
	s.must(err)
	write(s.t, path, string(plain)+"backup_compression = gzip\nbackup_compression_level = 1\n")
	s.must(s.Create(s.ctx(), true, nil))
	write(s.t, path, string(plain))
	problems, err := s.Verify(s.ctx())
	require.Empty(s.t, problems, "error: %v", err)
}

// readGuideOptions returns the options of the guide's sample pgbackrest.conf, except those that locate the repository.
func readGuideOptions(s *site) (options []string) {
	guide, err := os.ReadFile("../../docs/guide/backup.md")
	s.must(err)
	_, sample, _ := strings.Cut(string(guide), "[global]")
	sample, _, _ = strings.Cut(sample, "```")
	for option := range strings.FieldsSeq(sample) {
		if !regexp.MustCompile(`^repo1-(type|path|s3-)`).MatchString(option) {
			options = append(options, option)
		}
	}
	require.Contains(s.t, options, "repo1-cipher-type=aes-256-cbc")
	return options
}

func testServerTimeouts(s *site) {
	s.sql("ALTER SYSTEM SET statement_timeout = 1", "ALTER SYSTEM SET idle_session_timeout = 20",
		"ALTER SYSTEM SET default_transaction_read_only = on")
	s.Must("pg_ctl", "-D", s.Data(), "reload")
	s.must(s.Create(s.ctx(), true, nil))
	s.must(os.Truncate(filepath.Join(s.Data(), "postgresql.auto.conf"), 0))
}

// kind describes a backup tool under test. Its function env sets up a repository in a directory, and returns the
// environment variables that point the tool to that repository.
type kind struct {
	name   string
	tool   string
	script string   // the file in deploy/backup that is the tool, if any
	needs  []string // programs that have to be installed
	long   bool
	env    func(s *site, repository string) []string
	skips  map[string]string // maps the name of each skipped contract case to the reason
}

const noChecksums = "wal-g.sh verifies no checksums"

var kinds = []kind{
	{
		name: "pgBackRest", tool: "pgbackrest", needs: []string{"pgbackrest"},
		env: func(s *site, repository string) []string {
			return s.pgBackRest(repository, "repo1-path="+repository)
		},
	},
	{
		name: "pgBackRest as in the guide", tool: "pgbackrest", needs: []string{"pgbackrest"}, long: true,
		env: func(s *site, repository string) []string {
			options := append(readGuideOptions(s), "repo1-path="+repository, "lock-path="+repository+".lock")
			write(s.t, repository+".conf", "[global]\nlog-level-file=off\n"+strings.Join(options, "\n"))
			return []string{"PGBACKREST_CONFIG=" + repository + ".conf"}
		},
	},
	{
		name: "pgBackRest over TLS", tool: "pgbackrest", needs: []string{"pgbackrest", "openssl"},
		env: setUpRepositoryHost,
	},
	{
		name: "pgBackRest over SSH", tool: "pgbackrest", needs: []string{"pgbackrest", "ssh", sshd}, long: true,
		env: func(s *site, repository string) []string {
			server := s.startSSHServer(repository)
			write(s.t, repository+".host", strings.Join([]string{
				"[global]", "repo1-path=" + repository, "lock-path=" + repository + ".host-lock", "log-level-file=off",
			}, "\n"))
			return s.pgBackRest(repository, "repo1-host=127.0.0.1", "repo1-host-user="+server.account,
				"repo1-host-config="+repository+".host", "cmd-ssh="+server.home+"/ssh")
		},
	},
	pgBackRestOnS3("pgBackRest on S3", false),
	pgBackRestOnS3("pgBackRest on S3 with versioning", true),
	walGOnS3("wal-g.sh on S3", false),
	walGOnS3("wal-g.sh on S3 with versioning", true),
	{
		name: "directory.sh", script: "directory.sh",
		env: func(_ *site, repository string) []string { return []string{"BACKUP_DIR=" + repository} },
	},
	{
		name: "barman.sh", script: "barman.sh", long: true,
		needs: []string{"barman", "barman-wal-archive", "jq", "rsync", "ssh", sshd},
		env:   setUpBarman,
	},
	{
		name: "wal-g.sh", script: "wal-g.sh", needs: []string{"wal-g", "jq"}, long: true,
		env: func(s *site, repository string) []string {
			return s.walG(repository, "WALG_FILE_PREFIX="+repository)
		},
		skips: map[string]string{"a damaged page": noChecksums},
	},
	{
		name: "wal-g.sh over SSH", script: "wal-g.sh", needs: []string{"wal-g", "jq", sshd}, long: true,
		env: func(s *site, repository string) []string {
			server := s.startSSHServer(repository)
			return s.walG(repository, "WALG_SSH_PREFIX=ssh://127.0.0.1"+repository, "SSH_PORT="+server.port,
				"SSH_USERNAME="+server.account, "SSH_PRIVATE_KEY_PATH="+server.home+"/key")
		},
		skips: map[string]string{"a damaged page": noChecksums},
	},
}

func (s *site) pgBackRest(repository string, options ...string) []string {
	write(s.t, repository+".conf", fmt.Sprintf(conflictingConfig, strings.Join(options, "\n"), repository))
	return []string{"PGBACKREST_CONFIG=" + repository + ".conf"}
}

// setUpRepositoryHost serves the repository directory through pgBackRest's own TLS server. That server's configuration
// names no database host.
func setUpRepositoryHost(s *site, repository string) []string {
	port, cert, key := s.freePort(), repository+".crt", repository+".key"
	_, _, err := runProgram(s.ctx(), s.manager.Host, []string{
		"openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-out", cert, "-keyout",
		key,
	}, nil, nil)
	s.must(err)
	write(s.t, repository+".host", strings.Join([]string{
		"[global]", "repo1-path=" + repository, "lock-path=" + repository + ".host-lock", "log-level-file=off",
		"tls-server-address=localhost", "tls-server-port=" + port,
		"tls-server-auth=localhost=group", "tls-server-ca-file=" + cert, "tls-server-cert-file=" + cert,
		"tls-server-key-file=" + key,
	}, "\n"))
	s.startDaemon("localhost:"+port, "pgbackrest", "--config="+repository+".host", "server")
	return s.pgBackRest(repository, "repo1-host=localhost", "repo1-host-type=tls", "repo1-host-port="+port,
		"repo1-host-config="+repository+".host",
		"repo1-host-ca-file="+cert, "repo1-host-cert-file="+cert, "repo1-host-key-file="+key)
}

func (s *site) walG(repository string, options ...string) []string {
	write(s.t, repository+".env", strings.Join(append(options, "WALG_DELTA_MAX_STEPS=3", "WALG_PG_WAL_SIZE=1"), "\n"))
	return []string{"WALG_ENV=" + repository + ".env"}
}

const sshd = "/usr/sbin/sshd"

// setUpBarman sets up Barman on the local host, behind an SSH server that runs as PostgreSQL's account.
func setUpBarman(s *site, repository string) []string {
	// From PostgreSQL 17 on, Barman 3.4 waits for the segment that begins at the backup's end.
	s.Append("postgresql.conf", "archive_timeout = 3")
	server := s.startSSHServer(repository)
	write(s.t, server.home+"/.barman.conf", fmt.Sprintf(`[barman]
barman_user = %s
barman_home = %s
barman_lock_directory = %s
log_file = %[3]s/log
compression = gzip
[group]
description = a test
conninfo = host=%s port=%d user=postgres dbname=postgres
backup_method = postgres
archiver = on
`, server.account, repository, server.home, s.Dir, s.Port))
	return []string{"HOME=" + server.home, server.path, "BARMAN_HOST=127.0.0.1", "BARMAN_CLIENT=127.0.0.1"}
}

// sshServer is an SSH server on 127.0.0.1. Its directory home has the files "key", which logs in, and "ssh", a client.
type sshServer struct {
	home, port, account string
	path                string // an assignment of PATH that finds that client first
}

// startSSHServer runs an SSH server as PostgreSQL's account.
func (s *site) startSSHServer(repository string) sshServer {
	home := s.makeDir(filepath.Base(repository) + ".home")
	uid := os.Getuid()
	if s.Cred != nil {
		uid = int(s.Cred.Uid)
	}
	account, err := user.LookupId(strconv.Itoa(uid))
	s.must(err)
	keygen := []string{"ssh-keygen", "-qt", "ed25519", "-N", "", "-f", home + "/key"}
	_, _, err = runProgram(s.ctx(), s.manager.Host, keygen, nil, nil)
	s.must(err)
	port, path := s.freePort(), "PATH="+home+":"+s.Bin+":"+os.Getenv("PATH")
	write(s.t, home+"/sshd_config", strings.Join([]string{
		"ListenAddress 127.0.0.1:" + port, "HostKey " + home + "/key", "AuthorizedKeysFile " + home + "/key.pub",
		"StrictModes no", "PidFile none", "SetEnv HOME=" + home + " " + path, "Subsystem sftp internal-sftp",
	}, "\n"))
	s.startDaemon("127.0.0.1:"+port, sshd, "-D", "-e", "-f", home+"/sshd_config")
	write(s.t, home+"/ssh", fmt.Sprintf("#!/bin/sh\nexec /usr/bin/ssh -F none -p %s -l %s -i %s/key -o LogLevel=error "+
		"-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o KexAlgorithms=curve25519-sha256 \"$@\"\n",
		port, account.Username, home))
	s.must(os.Chmod(home+"/ssh", 0o755)) //nolint:gosec // The script has to be executable.
	return sshServer{home: home, port: port, account: account.Username, path: path}
}

func (s *site) freePort() string {
	l, err := new(net.ListenConfig).Listen(s.ctx(), "tcp", "127.0.0.1:0")
	s.must(err)
	defer l.Close()
	return strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
}

// startDaemon runs a server as PostgreSQL's account until the test ends, and waits until it listens.
func (s *site) startDaemon(address string, argv ...string) {
	cmd := exec.CommandContext(s.t.Context(), argv[0], argv[1:]...) //nolint:gosec // The test chooses the command.
	var stderr strings.Builder
	cmd.Dir, cmd.Env, cmd.Stderr = s.Dir, append(os.Environ(), "HOME="+s.Dir), &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.Cred, Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	s.must(cmd.Start())
	s.t.Cleanup(func() {
		if err := cmd.Wait(); s.t.Failed() {
			s.t.Logf("%s: %v\n%.2000s", argv[0], err, &stderr)
		}
	})
	s.Eventually("finds "+argv[0]+" listening", func(ctx context.Context) bool {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		return err == nil && c.Close() == nil
	})
}
