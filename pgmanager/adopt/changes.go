package adopt

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/internal/util/tlspolicy"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// ParameterChange describes a parameter that has another value under Matriarch, at once or after the next restart. A
// text in parentheses stands for a value that may contain a secret or is not known yet.
type ParameterChange struct{ Name, Old, New, Reason string }

// String returns the change as a sentence for the operator.
func (c ParameterChange) String() string {
	return c.Name + " = " + c.DescribeValues() + ": " + c.Reason
}

// DescribeValues returns both values, as in "'on' becomes 'always'".
func (c ParameterChange) DescribeValues() string {
	quote := func(value string) string {
		if value == hiddenValue || value == defaultValue || value == chosenValue {
			return value
		}
		return pgformat.QuoteSetting(value)
	}
	return quote(c.Old) + " becomes " + quote(c.New)
}

// These texts stand for values in a ParameterChange.
const (
	hiddenValue  = "(hidden)"
	defaultValue = "(default)"
	chosenValue  = "(set by Matriarch)"
)

const (
	reasonTLS         = "the server always offers TLS, and reads the certificates from Matriarch's directory"
	reasonReplication = "Matriarch configures the replication between the members"
	reasonReplay      = "only on the primary, so that nothing delays its promotion"
	reasonGenerated   = "Matriarch generates this file, with the content of the existing one"
	reasonLostClient  = "the session of a client that has vanished must release its locks"
	reasonLockWaits   = "the log shows who has waited for a lock"
	reasonAddress     = "the value comes from Matriarch's configuration file"
)

var changeReasons = map[string]string{
	"ssl": reasonTLS, "ssl_cert_file": reasonTLS, "ssl_key_file": reasonTLS, "ssl_ca_file": reasonTLS,
	"config_file": reasonGenerated, "hba_file": reasonGenerated, "ident_file": reasonGenerated,
	"listen_addresses": reasonAddress, "port": reasonAddress, "unix_socket_directories": reasonAddress,
	"tcp_keepalives_idle": reasonLostClient, "tcp_keepalives_interval": reasonLostClient,
	"tcp_keepalives_count": reasonLostClient, "client_connection_check_interval": reasonLostClient,
	"log_line_prefix": reasonLockWaits, "log_lock_waits": reasonLockWaits,

	"ssl_crl_file":                 "Matriarch revokes the certificates of removed nodes",
	"primary_conninfo":             reasonReplication,
	"primary_slot_name":            reasonReplication,
	"synchronous_standby_names":    reasonReplication,
	"max_standby_archive_delay":    reasonReplay,
	"max_standby_streaming_delay":  reasonReplay,
	"recovery_min_apply_delay":     reasonReplay,
	"archive_mode":                 "a standby keeps WAL until it is archived, because it may become the primary",
	"archive_command":              "the agent runs the existing command, if archiving was on",
	"restore_command":              "the agent runs the existing command when a standby is missing WAL",
	"recovery_init_sync_method":    "a start after a crash need not flush each file",
	"restart_after_crash":          "Matriarch restarts a crashed server itself",
	"log_directory":                "logs stay outside the data directory, which a clone replaces",
	"synchronous_commit":           "a failover keeps only the commits that have waited for a standby",
	"wal_keep_size":                "pg_rewind needs the WAL since the last checkpoint",
	"wal_log_hints":                "pg_rewind requires it",
	"wal_receiver_status_interval": "the primary needs the current positions of its standbys",
	"wal_retrieve_retry_interval":  "a standby follows a new primary sooner",
}

// secretSettings lists the managed parameters whose existing values may contain a password.
var secretSettings = []string{"primary_conninfo", "archive_command", "restore_command"}

// certificateSettings lists the parameters with which a node's configuration file takes TLS out of Matriarch's control.
var certificateSettings = []string{"ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file"}

// baseUnits has the units of the managed parameters that have one. "postgres -C" prints values without their units.
var baseUnits = map[string]string{
	"wal_receiver_status_interval": "s", "wal_retrieve_retry_interval": "ms", "wal_keep_size": "MB",
	"max_standby_archive_delay": "ms", "max_standby_streaming_delay": "ms", "recovery_min_apply_delay": "ms",
	"client_connection_check_interval": "ms",
}

// predictConfig returns the configuration of the running node. Unlike that node, an Adopter has TLS turned off, because
// there are no certificates yet.
func (ad *Adopter) predictConfig() host.Config {
	cfg := ad.Host.Config
	cfg.TLS = !slices.ContainsFunc(certificateSettings, func(name string) bool { return cfg.Parameters[name] != "" })
	return cfg
}

// predictSettings returns the inputs from which the running node will generate the server's configuration.
func (ad *Adopter) predictSettings(a Adoption) pgformat.Settings {
	cfg := ad.predictConfig()
	cfg.SocketDir = cmp.Or(a.SocketDir, cfg.SocketDir)
	desired := settings.Desired{
		Phase: pgformat.Open, StaysStandby: a.IsStandby, Cluster: settings.ClusterParameters{Parameters: a.Parameters},
	}
	if !a.IsStandby {
		desired.Parameters = pgformat.UndelayedReplay
	}
	s := settings.FromConfig(cfg, desired)
	s.Major = ad.Host.Tools().Version.Major()
	return s
}

// predictValues returns the values of the parameters that Matriarch will set.
func (ad *Adopter) predictValues(a Adoption) map[string]string {
	s := ad.predictSettings(a)
	values := s.Managed()
	for name, isChosen := range map[string]bool{
		"config_file": true, "synchronous_standby_names": true,
		"primary_conninfo": a.IsStandby, "primary_slot_name": a.IsStandby,
		"archive_command": s.ArchiveCommand != "", "restore_command": s.RestoreCommand != "",
	} {
		if isChosen {
			values[name] = chosenValue
		}
	}
	return values
}

// compareParameters sets a.Changes and a.Dropped, and adds the unsafe parameters to a.Refusals.
func (ad *Adopter) compareParameters(a *Adoption) {
	s, future := ad.predictSettings(*a), ad.predictValues(*a)
	for _, name := range slices.Sorted(maps.Keys(future)) {
		old, isKnown := a.effective[name]
		if !isKnown {
			old = cmp.Or(a.configured[name], defaultValue)
		}
		kept, isKept := a.Parameters[name]
		if isKept && kept == future[name] || pgformat.SameValue(old, future[name]) {
			continue
		}
		change := ParameterChange{name, old, future[name], explainChange(s, name)}
		if pgformat.WhyForbidden(name) != "" && !slices.Contains(harmlessOverrides, name) {
			a.Refusals[name] = change.Reason
		}
		if _, isOverridden := ad.Host.Parameters[name]; isOverridden && !s.IsReserved(name) {
			change.Old = hiddenValue
			change.New = hiddenValue
			change.Reason = reasonAddress
		}
		if old != "" && slices.Contains(secretSettings, name) || linkCredential.MatchString(old) {
			change.Old = hiddenValue
		}
		a.Changes = append(a.Changes, change)
	}
	for _, name := range slices.Sorted(maps.Keys(a.configured)) {
		_, isKept := a.Parameters[name]
		if _, isManaged := future[name]; !isKept && !isManaged && name != "data_directory" {
			a.Dropped = append(a.Dropped, name)
		}
	}
}

// harmlessOverrides lists the forbidden parameters whose change takes nothing from the operator.
var harmlessOverrides = []string{"config_file", "recovery_target_action", "recovery_target_inclusive"}

func explainChange(s pgformat.Settings, name string) string {
	switch {
	case s.Minimum(name) > 0:
		return "Matriarch needs at least this value"
	case strings.HasPrefix(name, "citus."):
		return "Matriarch manages the connections and the metadata of Citus"
	}
	return cmp.Or(changeReasons[name], pgformat.WhyForbidden(name), "Matriarch manages this parameter")
}

// inspectTLS sets a.TLS, and adds the parts of the server's TLS configuration that would be lost to a.Refusals.
func (ad *Adopter) inspectTLS(a *Adoption, values map[string]string) {
	if values["ssl"] != "on" {
		return
	}
	if a.configured["ssl_crl_dir"] != "" {
		a.Refusals["ssl_crl_dir"] = "Matriarch does not keep the directory, so revoked client certificates would " +
			"be accepted: use ssl_crl_file"
	}
	files, err := ad.findTLSFiles(values)
	if err != nil {
		a.Refusals["ssl_cert_file"] = "Matriarch would replace the server's certificate: " + err.Error()
		return
	}
	if files.CAFile != "" && !ad.hasOnlyCAs(files.CAFile) {
		files.CAFile = ""
		a.Refusals["ssl_ca_file"] = "the file must contain only CA certificates, and one that has not expired, " +
			"with their roots; otherwise client certificates would be rejected"
	}
	if files.CAFile == "" {
		files.CRLFile = ""
	}
	a.TLS = files
	if ad.checkKeyPair(files) == nil {
		return
	}
	a.TLS.CertFile, a.TLS.KeyFile = "", ""
	name := "ssl_key_file"
	if a.configured["ssl_passphrase_command"] != "" {
		name = "ssl_passphrase_command"
	}
	a.Refusals[name] = "Matriarch would replace the server's certificate, because the key has a passphrase or does " +
		"not match: store the key without a passphrase"
}

func (ad *Adopter) checkKeyPair(files TLSFiles) error {
	cert, certErr := ad.Host.ReadConfFile(files.CertFile)
	key, keyErr := ad.Host.ReadConfFile(files.KeyFile)
	_, err := tls.X509KeyPair(cert, key)
	return errors.Join(certErr, keyErr, err)
}

// hasOnlyCAs reports whether the node will accept a file as certificates.ca_file.
func (ad *Adopter) hasOnlyCAs(path string) bool {
	content, _ := ad.Host.ReadConfFile(path) // An unreadable file has no CA.
	hasCurrent := false
	var cas []*x509.Certificate
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil || !cert.IsCA {
			return false
		}
		hasCurrent = hasCurrent || time.Now().Before(cert.NotAfter)
		cas = append(cas, cert)
	}
	return hasCurrent && tlspolicy.CheckRoots(cas, time.Now()) == nil
}
