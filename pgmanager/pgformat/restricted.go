package pgformat

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// NodeNameSetting is a custom parameter that holds the name of a Citus node if cluster_name has another value.
const NodeNameSetting = "matriarch.node_name"

// restrictedParameters lists the managed settings for which the user may choose among safe values. Each function takes
// the user's value, and returns the value for PostgreSQL or the reason for a refusal.
var restrictedParameters = map[string]func(Settings, string) (string, error){
	"wal_level":               Settings.resolveWALLevel,
	"synchronous_commit":      Settings.resolveSynchronousCommit,
	"cluster_name":            Settings.resolveClusterName,
	"citus.node_conninfo":     Settings.resolveNodeConninfo,
	"unix_socket_directories": Settings.resolveSocketDirs,
}

func (s Settings) resolveWALLevel(value string) (string, error) {
	switch {
	case strings.EqualFold(value, "logical"):
		return "logical", nil
	case s.Citus:
		return "", errors.New("must be logical, because Citus moves shards with logical replication")
	case fsm.IsReplicaWALLevel(value):
		return "replica", nil
	}
	return "", errors.New("must be replica or logical, because standbys need at least replica")
}

func (Settings) resolveSynchronousCommit(value string) (string, error) {
	switch {
	case SameValue(value, "on"):
		return "on", nil
	case strings.EqualFold(value, "remote_apply"):
		return "remote_apply", nil
	}
	return "", errors.New("must be on or remote_apply, or a failover could lose acknowledged commits")
}

// clusterNamePattern excludes spaces, with which a name could imitate the kind of process in a process title.
var clusterNamePattern = regexp.MustCompile(`^[!-~]{0,63}$`)

func (s Settings) resolveClusterName(value string) (string, error) {
	if !clusterNamePattern.MatchString(value) {
		return "", errors.New("must consist of at most 63 printable ASCII characters, without spaces")
	}
	return cmp.Or(value, s.Name), nil
}

var sslModes = []string{"disable", "allow", "prefer", "require", "verify-ca", "verify-full"}

func (s Settings) resolveNodeConninfo(value string) (string, error) {
	options, err := ParseConninfo(value)
	if err != nil {
		return "", errors.New("must consist of keyword=value pairs")
	}
	for _, key := range slices.Sorted(maps.Keys(options)) {
		switch key {
		case "sslrootcert", "sslcrl", "sslcompression":
		case "sslmode":
			if !slices.Contains(sslModes, options[key]) {
				return "", fmt.Errorf("sslmode must be one of %s", strings.Join(sslModes, ", "))
			}
		case "connect_timeout", "tcp_user_timeout", "keepalives", "keepalives_count", "keepalives_idle",
			"keepalives_interval":
			if _, err := strconv.ParseUint(options[key], 10, 31); err != nil {
				return "", fmt.Errorf("%s must be a number", key)
			}
		default:
			return "", message.Errorf("cannot contain %s:"+
				"\nDETAIL: only sslmode, sslrootcert, sslcrl, timeouts and keepalives are allowed;"+
				"\nHINT: credentials belong in pg_dist_authinfo", key)
		}
	}
	return s.buildNodeConninfo(options), nil
}

// buildNodeConninfo returns the value of citus.node_conninfo, the libpq options of connections between Citus nodes. It
// adds Matriarch's options to the user's. The cluster's certificates come with verify-full, the strictest sslmode.
func (s Settings) buildNodeConninfo(userOptions Conninfo) string {
	options := userOptions.WithKeepalives()
	options["keepalives"] = strconv.FormatUint(1+s.LinkGeneration%linksRange, 10)
	options["sslmode"] = cmp.Or(options["sslmode"], "prefer")
	if s.Security.UsesCertificates() && s.TLS != nil {
		delete(options, "sslcrl") // The user's revocation list does not cover the cluster's CA.
		maps.Copy(options, s.TLS.ClientConninfo(s.TLS.Superuser))
	}
	return options.String()
}

// DescribeUnverifiedLinks returns the risk that an operator accepts by keeping the citus.node_conninfo among an adopted
// cluster's parameters, or "" if Citus verifies the other nodes.
func DescribeUnverifiedLinks(parameters map[string]string) string {
	options, _ := ParseConninfo(parameters["citus.node_conninfo"]) // Citus refuses a value that cannot be parsed.
	if strings.HasPrefix(options["sslmode"], "verify-") {
		return ""
	}
	return "Citus will still send passwords to other nodes without verifying them, until you set postgresql_tls to " +
		"both and then on"
}

// resolveSocketDirs puts SocketDir first, because postmaster.pid names only the first directory.
func (s Settings) resolveSocketDirs(value string) (string, error) {
	dirs, err := ParseSocketDirs(value)
	dirs = slices.DeleteFunc(dirs, func(dir string) bool { return dir == filepath.Clean(s.SocketDir) })
	return strings.Join(append([]string{s.SocketDir}, dirs...), ", "), err
}

// maxSocketDir is the length in bytes of the longest directory in which a socket for any port can be created.
const maxSocketDir = 107 - len("/.s.PGSQL.65535")

// ParseSocketDirs returns the distinct directories in a value of unix_socket_directories.
func ParseSocketDirs(value string) (dirs []string, err error) {
	if strings.TrimSpace(value) == "" {
		return nil, nil
	}
	for i, entry := range strings.Split(value, ",") {
		dir := strings.TrimSpace(entry)
		if len(dir) > 1 && dir[0] == '"' && dir[len(dir)-1] == '"' {
			dir = dir[1 : len(dir)-1]
		}
		dir = filepath.Clean(dir)
		switch {
		case !filepath.IsAbs(dir) || strings.ContainsAny(dir, "\"\r\n\x00") || dir != strings.TrimSpace(dir):
			return nil, fmt.Errorf("entry %d must be an absolute path without commas and quotes", i+1)
		case len(dir) > maxSocketDir:
			return nil, fmt.Errorf("entry %d is too long for a socket: the limit is %d bytes", i+1, maxSocketDir)
		case !slices.Contains(dirs, dir):
			dirs = append(dirs, dir)
		}
	}
	return dirs, nil
}
