package bundle

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/redact"
	"matriarch/pgmanager/settings"
)

// maxSecretFile is the size limit, in bytes, for reading the REST API's token file or password file.
const maxSecretFile = 4 << 20

// Secrets contains the strings that must be removed from a node's support bundle. Use the zero value on a host that is
// not a cluster member.
type Secrets struct {
	credentials []string // keys, passwords and API credentials
	fragments   []string // substrings of confidential settings; many of them are harmless
	names       []string // the names of the node and its PostgreSQL roles, which are not secret
}

// HostSecrets collects the strings that must be removed from a node's support bundle. These are its keys, passwords and
// API credentials, and the confidential values in matriarch.yml and PostgreSQL's configuration files. It fails if it
// cannot read the keys and passwords.
func HostSecrets(cfg config.Config) (Secrets, error) {
	credentials, err := readKeysAndPasswords(cfg)
	if err != nil {
		const hint = "run the command as the user that runs the node"
		return Secrets{}, fmt.Errorf("could not read the secrets that must be redacted from the bundle: %w: %s",
			err, hint)
	}
	for _, file := range []string{cfg.API.TokenFile, cfg.API.PasswordFile} {
		if file != "" {
			// The error can be ignored. The agent reads the file in the same way, so it cannot have logged the content
			// of an unreadable file.
			content, _ := osuser.ReadConfigured(file, maxSecretFile)
			credentials = append(credentials, string(content))
		}
	}
	names := []string{cfg.Node.Name, cfg.PostgreSQL.Superuser, cfg.PostgreSQL.ReplicationUser}
	return Secrets{credentials: credentials, fragments: hostFragments(cfg), names: names}, nil
}

// hostFragments returns the substrings to redact for a node's local configuration. They come from the arguments of
// hooks, confidential parameter values and the options of pg_hba.conf rules.
func hostFragments(cfg config.Config) (secrets []string) {
	for _, command := range hookCommands(&cfg.Hooks) {
		for _, argument := range (*command)[min(1, len(*command)):] {
			secrets = append(secrets, redact.Fragments(argument)...)
		}
	}
	own := fsm.Parameters{Values: cfg.PostgreSQL.Parameters, HBA: cfg.PostgreSQL.HBA}
	secrets = append(secrets, parameterFragments(own)...)
	// An error means that PostgreSQL's account or address is unknown. The bundle then has no data from the server.
	if pg, err := serverconfig.WithPasswords(cfg, "", ""); err == nil && !cfg.Node.Arbiter {
		settings, hba := settings.ReadUserSettings(pg)
		secrets = append(secrets, parameterFragments(fsm.Parameters{HBA: hba})...)
		for _, s := range settings {
			secrets = append(secrets, valueFragments(s.Name, s.Value)...)
		}
	}
	return secrets
}

func readKeysAndPasswords(cfg config.Config) (secrets []string, err error) {
	dir := statedir.Dir(cfg.StateDir)
	err = osuser.WithOwnRights(func() error {
		files, err := filepath.Glob(filepath.Join(cfg.SecretsDir(), "*"))
		for _, file := range append(files, dir.KeyFile(), dir.CAKeyFile()) {
			content, err := os.ReadFile(file)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			secrets = append(secrets, string(content))
		}
		return err
	})
	return secrets, err
}

// stateFragments returns the substrings to redact for the confidential PostgreSQL parameters in the cluster state. It
// includes earlier values from the change history.
func stateFragments(s *fsm.State) (secrets []string) {
	for _, p := range s.Cluster.Parameters.Scopes {
		secrets = append(secrets, parameterFragments(p)...)
	}
	for _, change := range s.Cluster.Parameters.Changes {
		secrets = append(secrets, parameterFragments(change.Previous)...)
	}
	return secrets
}

// hbaOptionValue matches the value of an option in pg_hba.conf, which may be a list of quoted strings.
var hbaOptionValue = regexp.MustCompile(`=((?:"[^"]*"|[^\s"])+)`)

// parameterFragments returns the substrings to redact for the confidential parameter values and the pg_hba.conf options
// in p. These are the values that authz.RedactParameters hides in structured data.
func parameterFragments(p fsm.Parameters) (secrets []string) {
	for name, value := range p.Values {
		secrets = append(secrets, valueFragments(name, value)...)
	}
	for _, line := range p.HBA {
		for _, option := range hbaOptionValue.FindAllStringSubmatch(line, -1) {
			secrets = append(secrets, redact.Fragments(option[1])...)
			for item := range strings.SplitSeq(strings.ReplaceAll(option[1], `"`, ""), ",") {
				secrets = append(secrets, redact.Fragments(item)...)
			}
		}
	}
	return secrets
}

// keywordList matches a keyword, a number or a path, or a comma-separated list of such values.
var keywordList = regexp.MustCompile(`^[\w./$*-]+(, *[\w./$*-]+)*$`)

// valueFragments returns the substrings to redact for one parameter's value, or nil if the value is not confidential.
// It also returns nil for a plain keyword or path in a built-in parameter (one whose name has no dot), because built-in
// parameters contain secrets only in commands and connection strings.
func valueFragments(name, value string) []string {
	isKeywordOrPath := !strings.Contains(name, ".") && keywordList.MatchString(value)
	if authz.IsParameterVisible(name) || isKeywordOrPath || value == authz.Hidden {
		return nil
	}
	return redact.Fragments(value)
}

// hookCommands returns pointers to the commands of all hooks.
func hookCommands(h *config.Hooks) []*[]string {
	p := &h.Patroni
	return []*[]string{
		&h.PrePromote, &h.FenceCommand, &h.BeforeStop, &h.OnRoleChange,
		&p.OnStart, &p.OnStop, &p.OnRestart, &p.OnReload, &p.OnRoleChange,
	}
}

// redactConfig returns a copy of a node's configuration that hides confidential parameter values, the options of
// pg_hba.conf rules, and the arguments of hooks. The other settings contain only the paths of secrets.
func redactConfig(cfg config.Config) config.Config {
	p := authz.RedactParameters(fsm.Parameters{Values: cfg.PostgreSQL.Parameters, HBA: cfg.PostgreSQL.HBA})
	cfg.PostgreSQL.Parameters, cfg.PostgreSQL.HBA = p.Values, p.HBA
	for _, command := range hookCommands(&cfg.Hooks) {
		if len(*command) > 1 {
			*command = []string{(*command)[0], authz.Hidden}
		}
	}
	return cfg
}
