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
	"matriarch/internal/account"
	"matriarch/internal/authz"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/redact"
	"matriarch/internal/serverconfig"
	"matriarch/pgmanager/settings"
)

// maxSecretFile is the largest key or credential that is read, in bytes.
const maxSecretFile = 4 << 20

// Secrets are the strings that must not leave a node. The zero value is for a host that is no node.
type Secrets struct {
	credentials []string // keys, passwords and API credentials
	fragments   []string // parts of hidden values, which may well be harmless
	names       []string // names that the node itself uses, and that are therefore no secrets
}

// HostSecrets returns a node's keys, passwords and API credentials, and the hidden values in its own file and in
// PostgreSQL's files. It fails if it cannot read the keys and passwords.
func HostSecrets(cfg config.Config) (Secrets, error) {
	credentials, err := readKeysAndPasswords(cfg)
	if err != nil {
		const hint = "run as the user that runs the node"
		return Secrets{}, fmt.Errorf("read the secrets that must not get out: %w: %s", err, hint)
	}
	for _, file := range []string{cfg.API.TokenFile, cfg.API.PasswordFile} {
		if file != "" {
			// The agent reads the file in the same way, so the content of an unreadable file is not in its log.
			content, _ := account.ReadConfigured(file, maxSecretFile)
			credentials = append(credentials, string(content))
		}
	}
	names := []string{cfg.Node.Name, cfg.PostgreSQL.Superuser, cfg.PostgreSQL.ReplicationUser}
	return Secrets{credentials: credentials, fragments: hostFragments(cfg), names: names}, nil
}

// hostFragments returns the fragments of the arguments of hooks, and of the hidden values in a node's files.
func hostFragments(cfg config.Config) (secrets []string) {
	for _, command := range hookCommands(&cfg.Hooks) {
		for _, argument := range (*command)[min(1, len(*command)):] {
			secrets = append(secrets, redact.Fragments(argument)...)
		}
	}
	own := fsm.Parameters{Values: cfg.PostgreSQL.Parameters, HBA: cfg.PostgreSQL.HBA}
	secrets = append(secrets, parameterSecrets(own)...)
	// Without PostgreSQL's account or address the bundle has nothing from the server either.
	if pg, err := serverconfig.WithPasswords(cfg, "", ""); err == nil && !cfg.Node.Arbiter {
		settings, hba := settings.ReadUserSettings(pg)
		secrets = append(secrets, parameterSecrets(fsm.Parameters{HBA: hba})...)
		for _, s := range settings {
			secrets = append(secrets, valueSecrets(s.Name, s.Value)...)
		}
	}
	return secrets
}

func readKeysAndPasswords(cfg config.Config) (secrets []string, err error) {
	dir := identity.Dir(cfg.StateDir)
	err = account.WithOwnRights(func() error {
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

// stateFragments returns the fragments of the hidden values of the cluster's present and past parameters.
func stateFragments(s *fsm.State) (secrets []string) {
	for _, p := range s.Cluster.Parameters.Scopes {
		secrets = append(secrets, parameterSecrets(p)...)
	}
	for _, change := range s.Cluster.Parameters.Changes {
		secrets = append(secrets, parameterSecrets(change.Previous)...)
	}
	return secrets
}

// hbaOptionValue matches the value of an option in pg_hba.conf, which may be a list of quoted strings.
var hbaOptionValue = regexp.MustCompile(`=((?:"[^"]*"|[^\s"])+)`)

// parameterSecrets returns the fragments of all that authz.RedactParameters hides.
func parameterSecrets(p fsm.Parameters) (secrets []string) {
	for name, value := range p.Values {
		secrets = append(secrets, valueSecrets(name, value)...)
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

// nameList matches a keyword, a number or a path, and lists of those.
var nameList = regexp.MustCompile(`^[\w./$*-]+(, *[\w./$*-]+)*$`)

// valueSecrets returns the fragments of a hidden parameter value. PostgreSQL's own parameters, whose names have no dot,
// hold secrets only within commands and connection strings. Their keywords and paths may stay in free text.
func valueSecrets(name, value string) []string {
	isKeywordOrPath := !strings.Contains(name, ".") && nameList.MatchString(value)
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

// redactConfig returns a node's configuration without hidden parameter values, options of pg_hba.conf lines, and
// arguments of hooks. Its other keys name secrets only by their files.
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
