package adopt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// hostSpecificSettings lists the settings of an adopted server that are not copied to other nodes. They name files on
// this host, or are adopted separately, as the certificate is.
var hostSpecificSettings = []string{
	"config_file", "data_directory", "hba_file", "ident_file", "external_pid_file", "stats_temp_directory",
	"krb_server_keyfile", "ssl", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_crl_dir",
}

// readConfiguredSettings returns the settings in the files of a stopped server, with their values at the next start.
func (ad *Adopter) readConfiguredSettings(
	ctx context.Context, file string, known map[string]string,
) (map[string]string, error) {
	r := settings.Reader{Account: ad.Host.Account, Budget: host.MaxConfSize}
	r.Read(file, 0)
	r.Read(ad.Host.DataPath(host.AutoConfName), 0)
	own := map[string]string{}
	var unknown []string
	for _, s := range r.Settings {
		if v, ok := known[s.Name]; ok {
			own[s.Name] = v
		} else {
			unknown = append(unknown, s.Name)
		}
	}
	slices.Sort(unknown)
	more, err := ad.readSettings(ctx, file, slices.Compact(unknown))
	maps.Copy(own, more)
	return own, err
}

// describeChanges returns a sentence for each existing setting of the server that Matriarch overrides at the next
// start.
func (ad *Adopter) describeChanges(a Adoption) []string {
	cfg := ad.Host.Config
	cfg.SocketDir = cmp.Or(a.SocketDir, cfg.SocketDir)
	s := settings.FromConfig(cfg, settings.Desired{})
	s.Major = ad.Host.Tools.Version.Major()
	managed := s.Managed()
	overridden := pgconf.SafeOverrides(s.Major)
	reportedElsewhere := append([]string{
		"synchronous_standby_names", "shared_preload_libraries", "primary_conninfo", "primary_slot_name",
		"cluster_name",
	}, hostSpecificSettings...)
	var out []string
	for _, name := range slices.Sorted(maps.Keys(a.configured)) {
		was := a.configured[name]
		now, ok := managed[name]
		if _, taken := a.Parameters[name]; taken || !ok || slices.Contains(reportedElsewhere, name) ||
			pgconf.SameValue(was, now) {
			continue
		}
		note := fmt.Sprintf("%s = %s becomes %s at the next start", name, pgconf.QuoteSetting(was),
			pgconf.QuoteSetting(now))
		if _, ok := overridden[name]; ok {
			note += ": " + pgconf.WhyForbidden(name)
		}
		out = append(out, note)
	}
	return out
}

// selectKeptParameters chooses which parameters of an existing server Matriarch keeps when it takes the server over. If
// they were not copied, Matriarch's defaults would override some of them, and new nodes would not get the others.
func (ad *Adopter) selectKeptParameters(values, configured map[string]string) map[string]string {
	managed := pgconf.Settings{Citus: ad.Host.Citus}.Managed()
	out := map[string]string{}
	for _, name := range slices.Sorted(slices.Values(ad.adjustableSettings())) {
		v := values[name]
		if v == "" || v == "0" || v == managed[name] {
			continue
		}
		out[name] = v
		if (pgconf.Settings{Parameters: out, Citus: ad.Host.Citus}).Validate() != nil {
			delete(out, name)
		}
	}
	for name, v := range configured {
		one := pgconf.Settings{
			Parameters: map[string]string{name: v}, Citus: ad.Host.Citus,
		}
		if _, kept := out[name]; kept || slices.Contains(hostSpecificSettings, name) ||
			strings.ContainsAny(v, "\r\n") || pgconf.WhyForbidden(name) != "" || one.Validate() != nil {
			continue
		}
		out[name] = v
	}
	ad.adjustImplicitParameters(out, values, configured)
	return out
}
