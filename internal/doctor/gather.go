package doctor

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"matriarch/internal/account"
	"matriarch/internal/config"
	"matriarch/internal/identity"
)

// Request is what the caller knows already.
type Request struct {
	Config     config.Config // complete
	ConfigFile string
	ConfigErr  string
	Configured bool
	AgentPID   int         // 0: none answered
	Places     []Place     // of the cluster's nodes
	Reach      []Reach     // addresses to try; Took and Err are filled in
	PeerClocks []PeerClock // as the nodes that answered have them
	Strangers  []string    // nodes that show certificates of another CA
	Doubts     []string    // what the nodes' PostgreSQL find wrong with their settings and hosts, each with the node's name

	AccessProblems []string // access rules that do not load, or that a proxy exposes

	ZoneWarnings []ZoneWarning
	// Find looks for PostgreSQL's programs; it is host.FindTools, which this package does not import.
	Find func(binDir string) (dir string, err error)
}

const (
	dialLimit   = 2 * time.Second
	lookupLimit = 3 * time.Second
)

// Gather looks at the host. It takes a second or two, less than ten when much is wrong.
func Gather(ctx context.Context, m Machine, q Request) Facts {
	f := Facts{Request: q, Now: time.Now(), UID: os.Getuid(), Member: identity.Dir(q.Config.StateDir).Exists()}
	f.SentinelUp = account.Own(func() error { return m.Dial(ctx, "unix", q.Config.Sentinel.Socket) }) == nil
	var wg sync.WaitGroup
	started := stamps()
	wg.Go(func() { network(ctx, m, &f) })
	if !q.Config.Node.Arbiter {
		f.User, f.UserErr = serverUser(q.Config)
		programs(ctx, m, q, &f)
	}
	server, err := account.Named(f.User)
	if err != nil { // The checks report a missing account.
		server = account.Nobody()
	}
	f.Disks = disks(q.Config, server)
	f.Ports = listens(m, q.Config)
	memory(m, &f)
	f.Watchdog = watchdogOf(m, q.Config.Sentinel.WatchdogDevice)
	_ = account.Own(func() error { // what cannot be looked at says so
		f.Rights, f.Certs = files(q.Config, f.Member, server)
		return nil
	})
	f.Units = unitStates(ctx, m)
	wg.Wait()
	timekeeping(ctx, m, started, &f.Clock)
	return f
}

func serverUser(cfg config.Config) (name, problem string) {
	name = cfg.PostgreSQL.User
	if name == "" && os.Getuid() == 0 {
		name = "postgres"
		// The agent runs PostgreSQL as the account that controls the data directory; see host.AccountFor.
		if uid, err := account.Decides(cfg.PostgreSQL.DataDir); err == nil && uid != 0 && uid != account.Others {
			owner, err := account.Numbered(uid)
			if err != nil {
				return name, err.Error()
			}
			name = owner.Name
		}
	}
	if name != "" {
		_, err := user.Lookup(name)
		return name, errorText(err)
	}
	u, err := user.Current()
	if err != nil {
		return "", err.Error()
	}
	return u.Username, ""
}

// programs looks at the server and the extension.
func programs(ctx context.Context, m Machine, q Request, f *Facts) {
	dir, err := q.Find(q.Config.PostgreSQL.BinDir)
	if err != nil {
		f.PostgreSQL.Err = err.Error()
		return
	}
	f.PostgreSQL.Dir, f.PostgreSQL.Versions = dir, map[string]string{}
	for _, name := range []string{"postgres", "initdb", "pg_basebackup", "pg_rewind", "pg_controldata"} {
		out, err := m.Output(ctx, f.User, filepath.Join(dir, name), "--version")
		f.PostgreSQL.Versions[name] = cmp.Or(errorText(err), versionIn(out))
	}
	if b, err := m.ReadFileAs(f.User, filepath.Join(q.Config.PostgreSQL.DataDir, "PG_VERSION")); err == nil {
		f.PostgreSQL.Data = strings.TrimSpace(string(b))
		f.PostgreSQL.Preload, _ = m.Output(ctx, f.User, filepath.Join(dir, "postgres"), "-D", q.Config.PostgreSQL.DataDir, "-C", "shared_preload_libraries")
	}
	f.Citus = citusFiles(ctx, m, f.User, dir, f.PostgreSQL.Versions["postgres"])
}

// versionIn is 15.18 of "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)".
func versionIn(out string) string {
	_, rest, ok := strings.Cut(out, "(PostgreSQL) ")
	if !ok {
		return out
	}
	v, _, _ := strings.Cut(rest, " ")
	return v
}

// citusFiles asks pg_config where things are, or looks where the distributions put them.
func citusFiles(ctx context.Context, m Machine, user, bin, version string) Citus {
	major, _, _ := strings.Cut(version, ".")
	lib, err1 := m.Output(ctx, user, filepath.Join(bin, "pg_config"), "--pkglibdir")
	share, err2 := m.Output(ctx, user, filepath.Join(bin, "pg_config"), "--sharedir")
	libs, shares := []string{lib}, []string{share}
	if errors.Join(err1, err2) != nil {
		root := filepath.Dir(bin)
		libs = []string{filepath.Join(root, "lib"), filepath.Join(root, "lib", "postgresql")}
		shares = []string{filepath.Join("/usr/share/postgresql", major), filepath.Join(root, "share"), filepath.Join(root, "share", "postgresql")}
	}
	var c Citus
	for _, d := range libs {
		p := filepath.Join(d, "citus.so")
		if _, err := m.ReadFileAs(user, p); err == nil {
			c.Library = p
			break
		}
	}
	for _, d := range shares {
		p := filepath.Join(d, "extension", "citus.control")
		b, err := m.ReadFileAs(user, p)
		if err != nil || c.Control != "" {
			continue
		}
		c.Control = p
		lower := strings.ToLower(string(b))
		c.StandIn = strings.Contains(lower, "stand-in") || strings.Contains(lower, "standin")
		for line := range strings.Lines(string(b)) {
			if k, v, ok := strings.Cut(line, "="); ok && strings.TrimSpace(k) == "default_version" {
				c.Version = strings.Trim(strings.TrimSpace(v), "'")
			}
		}
	}
	return c
}

// listens tries every address that the node would listen on.
func listens(m Machine, cfg config.Config) []Port {
	out := []Port{{Key: "listen", Addr: cfg.Listen}, {Key: "api.listen", Addr: cfg.API.Listen}}
	if !cfg.Node.Arbiter {
		out = append(out, Port{Key: "postgresql.listen", Addr: cfg.PostgreSQL.Listen})
	}
	for _, kind := range []string{"coordinator", "worker", "standby"} {
		if addr, ok := cfg.Proxy.Listeners()[kind]; ok {
			out = append(out, Port{Key: "proxy." + kind + ".listen", Addr: addr})
		}
	}
	for i := range out {
		switch err := m.Listen(out[i].Addr); {
		case errors.Is(err, syscall.EADDRINUSE):
			out[i].InUse = true
		case err != nil:
			out[i].Err = err.Error()
		}
	}
	return out
}

// network dials and resolves, all at once: the slowest is waited for once.
func network(ctx context.Context, m Machine, f *Facts) {
	hosts := map[string]bool{}
	add := func(addr string, own bool) {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			host = addr
		}
		if host != "" && net.ParseIP(host) == nil {
			hosts[host] = hosts[host] || own
		}
	}
	if h, err := os.Hostname(); err == nil {
		add(h, true)
	}
	add(f.Config.Advertise, true)
	for _, x := range f.Reach {
		add(x.Addr, false)
	}
	for _, p := range f.Config.Peers {
		add(p, false)
	}
	var wg sync.WaitGroup
	f.Names = make([]Name, len(hosts))
	for i, host := range slices.Sorted(maps.Keys(hosts)) {
		n := &f.Names[i]
		n.Name, n.Own = host, hosts[host]
		wg.Go(func() {
			n.Took, n.Err = measure(ctx, lookupLimit, func(ctx context.Context) error {
				_, err := m.Lookup(ctx, host)
				return err
			})
		})
	}
	for i := range f.Reach {
		r := &f.Reach[i]
		wg.Go(func() {
			r.Took, r.Err = measure(ctx, dialLimit, func(ctx context.Context) error { return m.Dial(ctx, "tcp", r.Addr) })
		})
	}
	wg.Wait()
}

// measure runs a probe with a timeout, and returns its duration and the text of its error.
func measure(ctx context.Context, timeout time.Duration, probe func(context.Context) error) (time.Duration, string) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	problem := errorText(probe(ctx))
	return time.Since(began), problem
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func unitStates(ctx context.Context, m Machine) map[string]string {
	out := map[string]string{}
	for _, u := range []string{"matriarch", "postgresql", "patroni", "pgautofailover", "repmgrd"} {
		state, err := m.Output(ctx, "", "systemctl", "is-enabled", u)
		if state == "" && err != nil {
			if u == "matriarch" {
				return nil // no systemd
			}
			state = "not-found"
		}
		out[u] = state
	}
	return out
}

// files are those whose owner and mode matter, and the certificates.
func files(cfg config.Config, member bool, server account.Account) ([]Right, []Cert) {
	if !member {
		return nil, nil
	}
	dir := identity.Dir(cfg.StateDir)
	var out []Right
	look := func(stat func(string) (os.FileInfo, error), path string, limit uint32, want int) {
		st, err := stat(path)
		r := Right{Path: path, Limit: limit, Want: want, Err: errorText(err)}
		if err == nil {
			r.Mode = uint32(st.Mode().Perm())
			if sys, ok := st.Sys().(*syscall.Stat_t); ok {
				r.UID = int(sys.Uid)
			}
		}
		out = append(out, r)
	}
	look(os.Stat, cfg.SecretsDir(), 0o700, -1)
	look(os.Stat, dir.KeyFile(), 0o600, -1)
	secrets, _ := filepath.Glob(filepath.Join(cfg.SecretsDir(), "*"))
	for _, s := range secrets {
		look(os.Stat, s, 0o600, -1)
	}
	if _, err := server.Stat(cfg.PostgreSQL.DataDir); err == nil {
		look(server.Stat, cfg.PostgreSQL.DataDir, 0o750, uidOf(server.Name))
	}
	return out, certificatesOf(cfg)
}

// certificatesOf lists what a node shows or trusts. PostgreSQL's own are there only if they are Matriarch's.
func certificatesOf(cfg config.Config) []Cert {
	dir := identity.Dir(cfg.StateDir)
	out := []Cert{certificate(CertNode, dir.CertFile()), certificate(CertCA, dir.CAFile())}
	server := CertPostgres
	if cfg.Certificates.CertFile != "" {
		server = CertBrought
	}
	for _, c := range []struct {
		name string
		use  CertUse
	}{{"server", server}, {"superuser", CertPostgres}, {"replication", CertPostgres}} {
		file := filepath.Join(cfg.StateDir, "pg", "tls", c.name+".crt")
		if _, err := os.Stat(file); err == nil {
			out = append(out, certificate(c.use, file))
		}
	}
	for _, file := range []string{cfg.Certificates.CertFile, cfg.Certificates.CAFile, cfg.API.CertFile} {
		if file != "" {
			out = append(out, certificate(CertBrought, file))
		}
	}
	return out
}

func uidOf(name string) int {
	u, err := user.Lookup(name)
	if err != nil {
		return -1
	}
	n, err := strconv.Atoi(u.Uid)
	if err != nil {
		return -1
	}
	return n
}
