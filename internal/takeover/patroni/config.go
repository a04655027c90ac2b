// Package patroni reads the configuration of the Patroni on this host, calls its REST API, and stops and starts its
// process. PostgreSQL's account controls all of these, so files are read and programs are run as that account.
package patroni

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/pgformat"
)

// maxDocumentSize limits a configuration file and an answer of the REST API, in bytes.
const maxDocumentSize = 1 << 20

// Config is Patroni's local or dynamic configuration. A key is a path with dots, such as "restapi.listen". The items of
// a list are separated by newlines, and a null is the empty string.
type Config map[string]string

// ParseConfig decodes a YAML or JSON document.
func ParseConfig(text []byte) (Config, error) {
	var root yaml.Node
	if err := yaml.Unmarshal(text, &root); err != nil {
		return nil, err
	}
	c, budget := Config{}, 4*maxDocumentSize
	c.addNode("", &root, &budget)
	if budget < 0 {
		return nil, fmt.Errorf("the document expands to more than %d MB", 4*maxDocumentSize>>20)
	}
	delete(c, "")
	return c, nil
}

// nodeCost is the number of bytes that each YAML node counts for, besides its key and its value.
const nodeCost = 100

// addNode adds the scalars below n. It stops when the budget, in bytes, is used up, because aliases can form a cycle.
func (c Config) addNode(key string, n *yaml.Node, budget *int) {
	*budget -= nodeCost + len(key) + len(n.Value) + len(n.Content)
	if *budget < 0 {
		return
	}
	switch {
	case n.Kind == yaml.AliasNode:
		c.addNode(key, n.Alias, budget)
	case n.Tag == "!!null" || n.Kind != yaml.ScalarNode && len(n.Content) == 0:
		c[key] = ""
	case n.Kind == yaml.ScalarNode:
		c[key] = n.Value
	case n.Kind == yaml.MappingNode:
		c.addMapping(key, n, map[string]bool{}, budget)
	default:
		var items []string
		for _, item := range n.Content {
			c.addNode(key, item, budget)
			if *budget >= 0 && item.Kind == yaml.ScalarNode {
				items = append(items, item.Value)
			}
		}
		if len(items) > 0 {
			c[key] = strings.Join(items, "\n")
		}
	}
}

// addMapping adds those keys of a mapping, or of a list of merged mappings, that are not in seen. As in Patroni, a
// repeated key has its last value, and a merge (<<) replaces no key.
func (c Config) addMapping(key string, n *yaml.Node, seen map[string]bool, budget *int) {
	n = cmp.Or(n.Alias, n)
	*budget -= nodeCost + len(n.Content)
	if *budget < 0 {
		return
	}
	merged := n.Content
	if n.Kind == yaml.MappingNode {
		merged = nil
		for i := len(n.Content) - 2; i >= 0 && *budget >= 0; i -= 2 {
			if name, value := n.Content[i], n.Content[i+1]; name.Tag == "!!merge" {
				merged = append(merged, value)
			} else if !seen[name.Value] {
				seen[name.Value] = true
				c.addNode(strings.TrimPrefix(key+"."+name.Value, "."), value, budget)
			}
		}
	}
	for _, mapping := range merged {
		c.addMapping(key, mapping, seen, budget)
	}
}

// ReadConfig reads the service's configuration file, or all YAML files of its configuration directory, and applies the
// PATRONI_* variables of its environment.
func (s Service) ReadConfig(as osuser.Account) (Config, error) {
	paths := []string{s.ConfigPath}
	if info, err := as.Stat(s.ConfigPath); err == nil && info.IsDir() {
		entries, err := as.ReadDir(s.ConfigPath)
		if err != nil {
			return nil, fmt.Errorf("could not list Patroni's configuration files: %w", err)
		}
		paths = nil
		for _, entry := range entries {
			if ext := filepath.Ext(entry.Name()); ext == ".yml" || ext == ".yaml" {
				paths = append(paths, filepath.Join(s.ConfigPath, entry.Name()))
			}
		}
	}
	all := Config{}
	for _, path := range paths {
		text, err := as.ReadFile(path, maxDocumentSize)
		if err != nil {
			return nil, fmt.Errorf("could not read Patroni's configuration as user %s: %w", as.Name, err)
		}
		c, err := ParseConfig(text)
		if err != nil {
			return nil, fmt.Errorf("could not parse %s: %w", path, err)
		}
		maps.Copy(all, c)
	}
	all.applyEnvironment(s.Env)
	for _, key := range pathKeys {
		if path := all[key]; filepath.IsAbs(path) {
			all[key] = filepath.Clean(path)
		} else if path != "" {
			all[key] = filepath.Join(s.Dir, path)
		}
	}
	return all, nil
}

// pathKeys lists the keys whose values may be relative to Patroni's working directory.
var pathKeys = []string{
	"postgresql.data_dir", "postgresql.bin_dir", "restapi.certfile", "restapi.keyfile", "restapi.cafile",
	"ctl.certfile", "ctl.keyfile",
}

func (c Config) applyEnvironment(environment []string) {
	for _, variable := range environment {
		name, value, _ := strings.Cut(variable, "=")
		name, isForPatroni := strings.CutPrefix(name, "PATRONI_")
		section, key, hasSection := strings.Cut(strings.ToLower(name), "_")
		switch {
		case !isForPatroni || value == "" || section == "configuration":
		case !hasSection:
			c[section] = value
		case section == "superuser" || section == "replication" || section == "rewind":
			c["postgresql.authentication."+section+"."+key] = value
		case (section == "restapi" || section == "ctl") && (key == "username" || key == "password"):
			c[section+".authentication."+key] = value
		case section == "postgresql" && strings.HasPrefix(key, "bin_") && key != "bin_dir":
			c["postgresql.bin_name."+strings.TrimPrefix(key, "bin_")] = value
		default:
			c[section+"."+key] = value
		}
	}
}

// IsTrue reports whether a key has one of the spellings of a true boolean.
func (c Config) IsTrue(key string) bool { return pgformat.SameValue(c[key], "on") }

// Section returns the keys below a path, without that path as their prefix.
func (c Config) Section(path string) Config {
	section := Config{}
	for key, value := range c {
		if rest, ok := strings.CutPrefix(key, path+"."); ok {
			section[rest] = value
		}
	}
	return section
}

// SplitPostgresListen returns the addresses and the port in postgresql.listen.
func (c Config) SplitPostgresListen() (hosts []string, port string) {
	list, port := c["postgresql.listen"], "5432"
	if i := strings.LastIndex(list, ":"); i > strings.LastIndex(list, "]") {
		list, port = list[:i], list[i+1:]
	}
	for host := range strings.SplitSeq(list, ",") {
		hosts = append(hosts, strings.Trim(host, "[] "))
	}
	return hosts, port
}

// BuildSuperuserLogin returns the libpq options with which Patroni logs in to its own server. They name no host if
// Patroni uses the Unix socket.
func (c Config) BuildSuperuserLogin(osUser string) pgformat.Conninfo {
	login := pgformat.Conninfo(c.Section("postgresql.authentication.superuser"))
	login["user"] = cmp.Or(login["username"], osUser)
	maps.DeleteFunc(login, func(key, value string) bool { return key == "username" || value == "" })
	if c.IsTrue("postgresql.use_unix_socket") {
		return login
	}
	hosts, _ := c.SplitPostgresListen()
	login["host"] = hosts[0]
	for _, host := range hosts {
		if slices.Contains([]string{"*", "0.0.0.0", "127.0.0.1", "localhost"}, host) {
			login["host"] = "localhost"
		}
	}
	return login
}

// APIListenAddress returns restapi.listen as HOST:PORT.
func (c Config) APIListenAddress() string {
	host, port, err := net.SplitHostPort(c["restapi.listen"])
	if err != nil {
		return c["restapi.listen"]
	}
	return net.JoinHostPort(cmp.Or(strings.Trim(host, "*"), "0.0.0.0"), port)
}

// SlotName returns the name of the replication slot that Patroni keeps for a member.
func SlotName(member string) string {
	var name strings.Builder
	for _, r := range strings.ToLower(member) {
		switch {
		case r >= 'a' && r <= 'z' || r >= '0' && r <= '9':
			name.WriteRune(r)
		case r == '-' || r == '.' || r == '_':
			name.WriteByte('_')
		default:
			fmt.Fprintf(&name, "u%04d", r)
		}
	}
	return name.String()[:min(name.Len(), pgformat.MaxName)]
}
