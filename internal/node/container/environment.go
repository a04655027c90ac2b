package container

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// Environment is a container's configuration. docs/reference/containers.md lists the variables.
type Environment struct {
	Peers

	Name         string
	Host         string // the entry of Peers.Hosts that begins with Name
	Group        fsm.GroupID
	Zone         string
	Site         string
	UsesCitus    bool
	ClientNames  []string // further host names under which clients reach the node
	Database     string
	App          Login // App and Migration are both empty if the containers create no roles.
	Migration    Login
	Declaration  string // the text of the file, which may be invalid
	WALVolume    Volume // empty if the WAL is on the main volume
	CACopyFile   string // empty if no gateway needs a copy of the CA's certificate
	StopWait     time.Duration
	DNSCacheTime time.Duration
	LogLevel     string
	LogFormat    string

	environ []string
}

// Login is a role that the containers create, and its password.
type Login struct{ Name, Password string }

// Peers is the part of the configuration with which containers find and authenticate each other.
type Peers struct {
	Hosts []string // the DNS names of all nodes; only the first one may bootstrap
	Key   *discovery.Key
}

const variablePrefix = "MATRIARCH_"

var (
	nodeNamePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?$`)
	hostPattern     = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$`)
	sqlNamePattern  = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)
	reservedRoles   = regexp.MustCompile(`^(postgres|public|none|pg_.*|matriarch(_.*)?)$`)
	passwordPattern = regexp.MustCompile(`^[ -~]+$`) // Other characters would need SASLprep.
)

// ParseEnvironment reads the variables in environ, which has the format of os.Environ, and the files that they name.
// The error lists every variable that is missing, invalid or unknown.
func ParseEnvironment(environ []string, hostname string) (Environment, error) {
	v := newVariables(environ)
	shortName, _, _ := strings.Cut(hostname, ".")
	e := Environment{
		Peers: v.readPeers(), Name: cmp.Or(v.read("NAME"), shortName), Zone: shortenZone(v.read("ZONE")),
		Site:      v.read("SITE"),
		UsesCitus: v.readChoice("CITUS", "true", "false") == "true", ClientNames: splitList(v.read("CLIENT_NAMES")),
		Database: cmp.Or(v.read("DATABASE"), "app"), Declaration: v.readDeclaration(),
		WALVolume: Volume(v.read("WAL_VOLUME")), environ: environ,
		LogLevel:  v.readChoice("LOG_LEVEL", "info", "debug", "warn", "error"),
		LogFormat: v.readChoice("LOG_FORMAT", "json", "text"),
	}
	e.CACopyFile = v.read("CA_COPY_FILE")
	e.Host = v.findOwnHost(e.Name, e.Hosts)
	e.Group = v.readGroup(e)
	e.App, e.Migration = v.readLogins()
	for _, name := range e.ClientNames {
		v.require(hostPattern.MatchString(name) || net.ParseIP(name) != nil, "CLIENT_NAMES",
			"%q is neither a DNS name in lower case nor an IP address", name)
	}
	v.checkDatabase(e.Database)
	e.StopWait, e.DNSCacheTime = v.readDuration("STOP_WAIT"), v.readDuration("DNS_CACHE_TIME")
	v.read("PASS_ENVIRONMENT") // The agent uses this variable.
	file := cmp.Or(v.read("CONFIG"), ImageVolume.ConfigFile())
	v.require(file == ImageVolume.ConfigFile(), "CONFIG", "must be %s in a container", ImageVolume.ConfigFile())
	for _, name := range slices.Sorted(maps.Keys(v.unread)) {
		v.addError(name, errors.New("unknown variable: see docs/reference/containers.md"))
	}
	return e, errlist.Join(v.errs...)
}

// ParsePeers is like ParseEnvironment, but reads only the list of peers and the cluster secret.
func ParsePeers(environ []string) (Peers, error) {
	v := newVariables(environ)
	peers := v.readPeers()
	return peers, errlist.Join(v.errs...)
}

// variables reads environment variables by their names without variablePrefix, and collects the errors.
type variables struct {
	unread map[string]string
	errs   []error
}

func newVariables(environ []string) *variables {
	v := &variables{unread: map[string]string{}}
	for _, entry := range environ {
		if entry, ok := strings.CutPrefix(entry, variablePrefix); ok {
			name, value, _ := strings.Cut(entry, "=")
			v.unread[name] = value
		}
	}
	return v
}

func (v *variables) read(name string) string {
	defer delete(v.unread, name)
	return v.unread[name]
}

func (v *variables) addError(name string, err error) {
	if err != nil {
		v.errs = append(v.errs, fmt.Errorf("%s%s: %w", variablePrefix, name, err))
	}
}

// require records an error about a variable unless isValid is true. It returns isValid.
func (v *variables) require(isValid bool, name, format string, args ...any) bool {
	if !isValid {
		v.addError(name, message.Errorf(format, args...))
	}
	return isValid
}

// readChoice reads a variable that must have one of the given values. The first value is the default.
func (v *variables) readChoice(name string, choices ...string) string {
	value := cmp.Or(v.read(name), choices[0])
	v.require(slices.Contains(choices, value), name, "%q must be one of %s", value, strings.Join(choices, ", "))
	return value
}

// readDuration reads a duration whose default is zero.
func (v *variables) readDuration(name string) time.Duration {
	text := cmp.Or(v.read(name), "0s")
	d, err := time.ParseDuration(text)
	v.require(err == nil && d >= 0, name, "%q is not a duration such as 90s", text)
	return d
}

// readFile returns the contents of the file that a required variable names, without a final line break. The result is
// empty exactly if an error was recorded.
func (v *variables) readFile(name, description string) string {
	path := v.read(name)
	if !v.require(path != "", name, "is not set:\nHINT: name a file that contains %s", description) {
		return ""
	}
	if info, err := os.Stat(path); !v.require(err != nil || info.Mode().IsRegular(), name, "%s is not a file", path) {
		return ""
	}
	data, err := os.ReadFile(path)
	v.addError(name, err)
	text := strings.TrimRight(string(data), "\r\n")
	v.require(err != nil || text != "", name, "file %s is empty", path)
	return text
}

// shortenZone replaces the end of a long zone by a checksum. The name of a Kubernetes node can exceed a zone's length.
func shortenZone(zone string) string {
	const maxLength = 63
	if len(zone) <= maxLength {
		return zone
	}
	return fmt.Sprintf("%.54s-%08x", zone, crc32.ChecksumIEEE([]byte(zone)))
}

func splitList(text string) []string { return strings.Fields(strings.ReplaceAll(text, ",", " ")) }

func (v *variables) readPeers() Peers {
	p := Peers{Hosts: v.readHosts()}
	if secret := v.readFile("CLUSTER_SECRET_FILE", "the secret that all nodes share"); secret != "" {
		var err error
		p.Key, err = discovery.DeriveKey(secret)
		v.addError("CLUSTER_SECRET_FILE", err)
	}
	return p
}

func (v *variables) readHosts() []string {
	list := v.read("PEERS")
	if _, hasFile := v.unread["PEERS_FILE"]; hasFile {
		v.require(list == "", "PEERS", "cannot be set together with MATRIARCH_PEERS_FILE")
		list = v.readFile("PEERS_FILE", "the DNS names of all nodes")
		if list == "" {
			return nil
		}
	}
	hosts, seen := splitList(list), map[string]bool{}
	v.require(len(hosts) > 0, "PEERS", "is not set:"+
		"\nHINT: list the DNS names of all nodes, in the same order on each node")
	for _, host := range hosts {
		name, _, _ := strings.Cut(host, ".")
		if v.require(hostPattern.MatchString(host) && net.ParseIP(host) == nil, "PEERS",
			"%q is not a DNS name in lower case and without a port", host) {
			v.require(!seen[name], "PEERS", "node %s is listed twice", name)
		}
		seen[name] = true
	}
	return hosts
}

// findOwnHost returns the host whose first label is the node's name, or "" after an error.
func (v *variables) findOwnHost(name string, hosts []string) string {
	if !v.require(nodeNamePattern.MatchString(name), "NAME", "%q must have 1 to 40 characters (a-z, 0-9, -)", name) {
		return ""
	}
	for _, host := range hosts {
		if strings.HasPrefix(host+".", name+".") {
			return host
		}
	}
	v.require(len(hosts) == 0, "PEERS", "does not list this node, %s:\nHINT: add it, or set MATRIARCH_NAME", name)
	return ""
}

func (v *variables) readGroup(e Environment) fsm.GroupID {
	text := cmp.Or(v.read("GROUP"), "0")
	group, err := strconv.ParseUint(text, 10, 15)
	if v.require(err == nil, "GROUP", "%q must be 0 for a coordinator, or a worker group's number", text) && group > 0 {
		v.require(e.UsesCitus, "GROUP", "must be 0 without Citus")
		v.require(!e.isFirstPeer(), "GROUP", "must be 0 for the first of the peers, which creates the cluster")
	}
	return fsm.GroupID(group)
}

func (v *variables) checkDatabase(name string) {
	v.addError("DATABASE", fsm.ClusterSettings(&fsm.Settings{}).Set("databases", fsm.FormatDatabases(name)))
}

func (v *variables) readDeclaration() string {
	if _, hasFile := v.unread["DECLARATION_FILE"]; !hasFile {
		return ""
	}
	return v.readFile("DECLARATION_FILE", "the declaration")
}

func (v *variables) readLogins() (app, migration Login) {
	app = v.readLogin("APP")
	migration = v.readLogin("MIGRATION")
	if migration.Name == "" {
		v.require(app.Name == "", "MIGRATION_USER", "is not set, but role %s needs a second role that owns the tables:"+
			"\nHINT: set it and MATRIARCH_MIGRATION_PASSWORD_FILE; for an existing cluster, then follow "+
			conversionSection, app.Name)
		return app, migration
	}
	v.require(app.Name != "", "MIGRATION_USER", "needs MATRIARCH_APP_USER")
	v.require(app.Name != migration.Name, "MIGRATION_USER", "must differ from MATRIARCH_APP_USER")
	return app, migration
}

// readLogin reads the variables PREFIX_USER and PREFIX_PASSWORD_FILE.
func (v *variables) readLogin(prefix string) Login {
	user, file := prefix+"_USER", prefix+"_PASSWORD_FILE"
	login := Login{Name: v.read(user)}
	if login.Name == "" {
		v.require(v.read(file) == "", file, "needs %s%s", variablePrefix, user)
		return login
	}
	v.require(sqlNamePattern.MatchString(login.Name), user, "%q must consist of a-z, 0-9 and _", login.Name)
	v.require(!reservedRoles.MatchString(login.Name), user, "role name %q is reserved", login.Name)
	login.Password = v.readFile(file, "the password of "+variablePrefix+user)
	v.require(login.Password == "" || passwordPattern.MatchString(login.Password), file,
		"the password must be one line of printable ASCII characters")
	return login
}

// roles returns the names of the roles.
func (e Environment) roles() declaration.Roles {
	return declaration.Roles{AppUser: e.App.Name, MigrationUser: e.Migration.Name}
}

// listLogins returns the roles that have a password.
func (e Environment) listLogins() []Login {
	return slices.DeleteFunc([]Login{e.App, e.Migration}, func(l Login) bool { return l.Password == "" })
}

func (e Environment) isFirstPeer() bool { return len(e.Hosts) > 0 && e.Hosts[0] == e.Host }

func (e Environment) listOtherHosts() []string {
	return slices.DeleteFunc(slices.Clone(e.Hosts), func(host string) bool { return host == e.Host })
}

// reload returns a copy of e with the current list of peers, passwords and declaration.
func (e Environment) reload() (Environment, error) {
	v := newVariables(e.environ)
	e.Hosts = v.readHosts()
	e.App, e.Migration = v.readLogins()
	e.Declaration = v.readDeclaration()
	return e, errlist.Join(v.errs...)
}

// digestFiles returns a hash of the declaration, and of the roles and their passwords.
func (e Environment) digestFiles() string {
	text := fmt.Appendf(nil, "%q", e.Declaration)
	for _, login := range e.listLogins() {
		text = fmt.Appendf(text, "%q%q", login.Name, login.Password)
	}
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

// awaitChange waits until the declaration or a password differs from that of e, but no longer than limit.
func (e Environment) awaitChange(ctx context.Context, limit time.Duration) {
	for end := time.Now().Add(limit); poll.Sleep(ctx, retryInterval) && time.Now().Before(end); {
		if current, _ := e.reload(); current.digestFiles() != e.digestFiles() {
			return
		}
	}
}

func (e Environment) parseDeclaration() (declaration.Declaration, error) {
	d, err := declaration.Parse(e.Declaration, e.Database, e.roles())
	if err != nil {
		return d, fmt.Errorf("invalid declaration: %w", err)
	}
	return d, nil
}
