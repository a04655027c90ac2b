package adopt

import (
	"context"
	"maps"
	"slices"
	"strings"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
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

// readManagedValues returns the values that a stopped server has for the parameters that Matriarch will set. It omits
// the parameters of extensions, which "postgres -C" does not know.
func (ad *Adopter) readManagedValues(
	ctx context.Context, a Adoption, known map[string]string,
) (map[string]string, error) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(ad.predictValues(a))), func(name string) bool {
		_, isKnown := known[name]
		return isKnown || strings.Contains(name, ".")
	})
	values, err := ad.readSettings(ctx, a.ConfigFile, names)
	if err != nil {
		return nil, err
	}
	maps.Copy(values, known)
	for name, unit := range baseUnits {
		if v := values[name]; v != "" && v != "0" && v != "-1" {
			values[name] += unit
		}
	}
	return values, nil
}

// selectKeptParameters chooses which parameters of an existing server Matriarch keeps when it takes the server over. If
// they were not copied, Matriarch's defaults would override some of them, and new nodes would not get the others.
func (ad *Adopter) selectKeptParameters(values, configured map[string]string) map[string]string {
	managed := pgformat.Settings{Citus: ad.Host.Citus}.Managed()
	out := map[string]string{}
	for _, name := range slices.Sorted(slices.Values(ad.adjustableSettings())) {
		v := values[name]
		if v == "" || v == "0" || v == managed[name] {
			continue
		}
		out[name] = v
		if (pgformat.Settings{Parameters: out, Citus: ad.Host.Citus}).Validate() != nil {
			delete(out, name)
		}
	}
	for name, v := range configured {
		one := pgformat.Settings{
			Parameters: map[string]string{name: v}, Citus: ad.Host.Citus,
		}
		if _, kept := out[name]; kept || slices.Contains(hostSpecificSettings, name) ||
			strings.ContainsAny(v, "\r\n") || pgformat.WhyForbidden(name) != "" || one.Validate() != nil {
			continue
		}
		out[name] = v
	}
	ad.adjustImplicitParameters(out, values, configured)
	if out["archive_command"] != "" && out["archive_mode"] == "" { // Matriarch would otherwise run the command.
		out["archive_mode"] = "off"
	}
	return out
}
