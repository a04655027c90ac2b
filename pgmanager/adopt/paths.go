package adopt

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
)

// An adoption copies paths from PostgreSQL's configuration into the node's configuration file. The database superuser
// controls the former, but root trusts the latter. The functions in this file therefore accept a path only if it gives
// PostgreSQL's OS account no new privileges.

// adoptSocketDir returns the value of postgresql.socket_dir for an existing server whose socket is in dir. After a
// reboot, root recreates that directory and gives it to PostgreSQL's OS account. So that the account cannot gain a
// directory this way, it is an error if the account cannot already write to dir. Symbolic links are resolved if an
// account other than root could change them. A relative dir begins at the data directory.
func (ad *Adopter) adoptSocketDir(dir string) (string, error) {
	dataDir, err := ad.resolveLinks(ad.Host.DataDir)
	if err != nil {
		return "", err
	}
	dir = filepath.Clean(host.ResolvePath(dataDir, dir))
	if strings.HasPrefix(dir, "/proc/") {
		return "", fmt.Errorf("%s depends on a process, and may be another directory after a reboot", dir)
	}
	target, err := ad.resolveLinks(dir)
	if err != nil {
		return "", err
	}
	if rel, err := filepath.Rel(dataDir, target); err == nil && filepath.IsLocal(rel) {
		return "", fmt.Errorf("%s is inside the data directory, which a clone replaces", dir)
	}
	_, sure, err := osuser.ResolveRootOwnedLinks(dir)
	if err == nil && !sure {
		dir = target
	}
	if err == nil {
		err = ad.Host.CheckWritable(dir)
	}
	if err != nil {
		return "", err
	}
	return dir, nil
}

func (ad *Adopter) resolveLinks(path string) (target string, err error) {
	err = ad.Host.Account.Do(func() (err error) {
		target, err = filepath.EvalSymlinks(path)
		return err
	})
	return target, err
}

// CheckFile checks the path of an existing server's certificate or key before the path goes into the node's
// configuration file. It returns an error if PostgreSQL's OS account cannot read the file, or if an account other than
// root and PostgreSQL's controls the path. The agent would read the file with that other account's permissions and pass
// the content to PostgreSQL, which could expose that account's private files.
func (ad *Adopter) CheckFile(path string) error {
	if _, err := ad.Host.ReadConfFile(path); err != nil {
		return fmt.Errorf("OS user %s cannot read the file: %w", ad.Host.Account.Name, err)
	}
	uid, err := osuser.ControllingUID(path)
	if err == nil && uid != 0 && uid != ad.Host.Account.UID && os.Geteuid() == 0 {
		err = message.Errorf("accounts other than root and %s can replace %s:"+
			"\nHINT: to use the TLS files anyway, list them under certificates in the configuration file",
			ad.Host.Account.Name, path)
	}
	return err
}
