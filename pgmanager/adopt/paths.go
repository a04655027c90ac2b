package adopt

import (
	"fmt"
	"os"
	"path/filepath"

	"matriarch/internal/account"
)

// An adoption copies paths from the server's configuration, which its superuser controls, into the node's file, which
// root trusts. The functions in this file let a path through only if it gives PostgreSQL's account no new rights.

// adoptSocketDir returns the value of postgresql.socket_dir for a server with its socket in dir. Root recreates that
// directory after a reboot and gives it to PostgreSQL's account, so the account must be able to write there already.
// Symbolic links that an account other than root can change are resolved.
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

// checkAdoptedFile returns an error unless the node's file may name a certificate or key of the adopted server. The
// agent reads such a file as the account that controls its path, and hands the content to PostgreSQL. Below the
// directory of a third account, PostgreSQL's account might later point a link at a private file of that account.
func (ad *Adopter) checkAdoptedFile(path string) error {
	if _, err := ad.Host.ReadConfFile(path); err != nil {
		return fmt.Errorf("%s cannot read it: %w", ad.Host.Account.Name, err)
	}
	uid, err := account.ControllingUID(path)
	if err == nil && uid != 0 && uid != ad.Host.Account.UID && os.Geteuid() == 0 {
		err = fmt.Errorf("accounts other than root and %s can replace %s: "+
			"to use the files anyway, name them under certificates in the configuration", ad.Host.Account.Name, path)
	}
	return err
}
