package adopt

import (
	"fmt"
	"os"
	"path/filepath"

	"matriarch/internal/account"
)

// An adoption copies paths from PostgreSQL's configuration into the node's configuration file. The database superuser
// controls the former, but root trusts the latter. The functions in this file therefore accept a path only if it gives
// PostgreSQL's OS account no new privileges.

// adoptSocketDir returns the value of postgresql.socket_dir for a server whose socket is in dir. It returns an error
// unless PostgreSQL's OS account can already write to dir, because root recreates the directory after a reboot and
// makes that account its owner. Symbolic links are resolved if an account other than root could change them.
func (ad *Adopter) adoptSocketDir(dir string) (string, error) {
	if !filepath.IsAbs(dir) {
		return "", fmt.Errorf("%q is not an absolute path", dir)
	}
	dir = filepath.Clean(dir)
	_, sure, err := account.ResolveRootOwnedLinks(dir)
	if err == nil && !sure {
		err = ad.Host.Account.Do(func() (err error) {
			dir, err = filepath.EvalSymlinks(dir)
			return err
		})
	}
	if err == nil {
		err = ad.Host.CheckWritable(dir)
	}
	if err != nil {
		return "", err
	}
	return dir, nil
}

// checkAdoptedFile returns an error if it is unsafe to put the path of an adopted server's certificate or key into the
// node's configuration file. PostgreSQL's OS account must be able to read the file, and no third account may control
// the path. The agent reads such a file as the account that controls the path, and passes the content to PostgreSQL.
// PostgreSQL's account could otherwise use a symbolic link to obtain a private file of the third account.
func (ad *Adopter) checkAdoptedFile(path string) error {
	if _, err := ad.Host.ReadConfFile(path); err != nil {
		return fmt.Errorf("OS user %s cannot read the file: %w", ad.Host.Account.Name, err)
	}
	uid, err := account.ControllingUID(path)
	if err == nil && uid != 0 && uid != ad.Host.Account.UID && os.Geteuid() == 0 {
		err = fmt.Errorf("accounts other than root and %s can replace %s: to use the TLS files anyway, "+
			"list them under certificates in the configuration file", ad.Host.Account.Name, path)
	}
	return err
}
