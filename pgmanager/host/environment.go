package host

import (
	"os"
	"path"
	"slices"
	"strings"
)

// passEnvironmentVariable is the environment variable in which the operator lists further variables for the server and
// the backup programs. The names are separated by commas, and * matches any characters.
const passEnvironmentVariable = "MATRIARCH_PASS_ENVIRONMENT"

// Child processes inherit only the variables in these lists, because a database superuser can read their environment.
var (
	// toolVariables locate programs, libraries and data files, and contain no secrets.
	toolVariables = strings.Fields(`PATH TZ TZDIR TMPDIR LD_LIBRARY_PATH LD_PRELOAD LOCPATH ICU_DATA OPENSSL_CONF
		SSL_CERT_FILE SSL_CERT_DIR NSS_WRAPPER_*`)
	// serverVariables configure the server, its extensions and the backup tools.
	serverVariables = strings.Fields(`PG_OOM_ADJUST_* MALLOC_* KRB5_CONFIG KRB5_KTNAME LDAPCONF LDAPTLS_* POSTGIS_*
		PROJ_DATA PROJ_LIB GDAL_DATA PGBACKREST_* WALG_* AWS_* AZURE_* GOOGLE_APPLICATION_CREDENTIALS
		BARMAN_* BACKUP_DIR HTTP_PROXY HTTPS_PROXY NO_PROXY http_proxy https_proxy no_proxy`)
)

// ToolEnvironment returns the environment of programs that need no credentials, such as psql and pg_controldata.
func (h *Host) ToolEnvironment() []string {
	own := []string{"LC_ALL=C", "HOME=" + h.Account.Home, "USER=" + h.Account.Name, "LOGNAME=" + h.Account.Name}
	return append(own, selectVariables(toolVariables)...)
}

// ServerVariables returns the variables, as name=value, that the server and the programs which access the backups get
// in addition to ToolEnvironment.
func ServerVariables() []string {
	listed := strings.Fields(strings.ReplaceAll(os.Getenv(passEnvironmentVariable), ",", " "))
	return selectVariables(append(listed, serverVariables...))
}

// selectVariables returns the entries of this process's environment whose names match one of the patterns.
func selectVariables(patterns []string) []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return !slices.ContainsFunc(patterns, func(pattern string) bool {
			isMatch, _ := path.Match(pattern, name) // A malformed pattern matches nothing.
			return isMatch
		})
	})
}
