package convert

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// Debian's pg_dropcluster, and the purge of a server package, delete the data directory that a file
// /etc/postgresql/VERSION/NAME/postgresql.conf names, whichever version the data has. A major upgrade keeps the path of
// the data directory, so it first renames every such file.

const (
	configSuffix       = ".config"       // names the directory next to the data directory that gets Debian's files
	unregisteredSuffix = ".unregistered" // is appended to the name of Debian's postgresql.conf
)

func findDebianRoot() string { return cmp.Or(os.Getenv("PG_CLUSTER_CONF_ROOT"), "/etc/postgresql") }

// findRegistrations returns the files through which Debian's tools would delete this server's data or configuration.
// It ignores the clusters of the given version and later ones.
func (c *Converter) findRegistrations(major int) (files []string, err error) {
	root := findDebianRoot()
	p, err := c.Data.Locate()
	if err != nil {
		return nil, err
	}
	_ = c.Host.Account.Do(func() error {
		files, _ = filepath.Glob(root + "/*/*/postgresql.conf") // The pattern is valid.
		return nil
	})
	return slices.DeleteFunc(files, func(file string) bool {
		dir := filepath.Dir(file)
		if version, err := strconv.Atoi(filepath.Base(filepath.Dir(dir))); err != nil || version >= major {
			return true
		}
		deleted := []string{dir, filepath.Join(dir, "pgdata"), "/var/lib/postgresql" + strings.TrimPrefix(dir, root)}
		for _, s := range c.readConfiguration(file) {
			if s.Name == "data_directory" {
				deleted = append(deleted, s.Value)
			}
		}
		containsData := func(path string) bool { return c.contains(path, p.Path) }
		return !c.contains(dir, c.Host.ConfigFile()) && !slices.ContainsFunc(deleted, containsData)
	}), nil
}

func (c *Converter) readConfiguration(file string) []pgformat.Setting {
	r := settings.Reader{Account: c.Host.Account, Budget: host.MaxConfSize}
	r.Read(file, 0)
	return r.Settings
}

// contains reports whether path is the directory dir or below it, once all symbolic links are resolved.
func (c *Converter) contains(dir, path string) bool {
	err := c.Host.Account.Do(func() error {
		var dirErr, pathErr error
		dir, dirErr = filepath.EvalSymlinks(dir)
		path, pathErr = filepath.EvalSymlinks(path)
		return errors.Join(dirErr, pathErr)
	})
	return err == nil && strings.HasPrefix(path+"/", dir+"/")
}

// checkRegistration returns an error if Unregister could not rename one of the results of findRegistrations.
func (c *Converter) checkRegistration(file string) error {
	dir := filepath.Dir(file)
	if c.contains(dir, c.Host.DataDir) {
		return message.Errorf("%s leads to the data directory, which Debian would delete with the old version:"+
			"\nHINT: remove that symbolic link, or move the data", dir)
	}
	if c.contains(dir, c.Host.ConfigFile()) && !c.Files.UsesManagedIdent() {
		return errNotRestarted
	}
	if err := c.Host.CheckWritable(dir); err != nil {
		return message.Errorf("could not rename %s, through which Debian would delete the upgraded data:"+
			"\nDETAIL: %w;"+
			"\nHINT: run 'systemctl edit matriarch', add the lines [Service] and ReadWritePaths=-%s, and restart "+
			"the service", file, err, dir)
	}
	return nil
}

// checkLocation adds to f what the operator must know about the data directory before removing the old version.
func (c *Converter) checkLocation(f *Findings) {
	old := c.Host.Tools().Version.Major()
	p, err := c.Data.Locate()
	files, findErr := c.findRegistrations(old + 1)
	f.Object(err, findErr)
	for _, file := range files {
		f.Object(c.checkRegistration(file))
		f.warnf("%s is renamed, so that pg_dropcluster and a purge of the old packages spare the data", file)
		if c.contains(filepath.Dir(file), c.Host.ConfigFile()) {
			f.warnf("the configuration files move to %s", p.Path+configSuffix)
		}
	}
	if regexp.MustCompile(fmt.Sprintf(`\D%d(\D|$)`, old)).MatchString(p.Path) {
		f.warnf("the upgraded data stays in %s: never delete that directory, although it names the old version", p.Path)
	}
}

// WarnOfNodeFiles adds a warning for each file that is in Debian's configuration directory of the running version,
// which operators delete after an upgrade. The argument maps keys of the node's configuration to their paths.
func (c *Converter) WarnOfNodeFiles(f *Findings, files map[string]string) {
	dir := filepath.Join(findDebianRoot(), strconv.Itoa(c.Host.Tools().Version.Major()))
	for _, key := range slices.Sorted(maps.Keys(files)) {
		if path := files[key]; strings.HasPrefix(path, dir+"/") || path != "" && c.contains(dir, path) {
			f.warnf("%s is %s: before you delete %s, copy that file elsewhere, change the key in the node's "+
				"configuration file, and run 'matriarch reload'", key, path, dir)
		}
	}
}

// Unregister removes the server from Debian's list of clusters that are older than the given major version. If the
// server uses such a cluster's configuration files, it gets a copy next to the data directory. The server may run.
func (c *Converter) Unregister(major int) error {
	c.targetMu.Lock()
	defer c.targetMu.Unlock()
	files, err := c.findRegistrations(major)
	for _, file := range files {
		if err := c.checkRegistration(file); err != nil {
			return err
		}
		if c.contains(filepath.Dir(file), c.Host.ConfigFile()) {
			if err := c.moveConfiguration(); err != nil {
				return fmt.Errorf("could not move the configuration files of %s: %w", file, err)
			}
		}
		if err := settings.WriteMainConf(c.Host); err != nil {
			return err
		}
		rename := func() error { return host.RenameDurably(file, file+unregisteredSuffix) }
		if err := c.Host.Account.Do(rename); err != nil {
			return err
		}
		c.Host.Log.Info("removed the server from Debian's list of clusters", "path", file+unregisteredSuffix)
	}
	return err
}

// moveConfiguration copies the directory of postgresql.conf next to the data directory, and selects the copy. Paths
// within the files are adjusted.
func (c *Converter) moveConfiguration() error {
	p, err := c.Data.Locate()
	if err != nil {
		return err
	}
	old := c.Host.ConfigFile()
	from, to := filepath.Dir(old), p.Path+configSuffix
	if err := c.Data.CreateSibling(to); err != nil {
		return err
	}
	var files []string
	err = c.Host.Account.Do(func() error {
		return fs.WalkDir(os.DirFS(from), ".", func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() {
				return os.MkdirAll(filepath.Join(to, path), 0o700)
			}
			st, statErr := os.Stat(filepath.Join(from, path))
			if statErr == nil && st.Mode().IsRegular() && path != "log" { // Debian links to the server's log here.
				files = append(files, path)
			}
			return err
		})
	})
	for _, name := range files {
		content, readErr := c.Host.ReadConfFile(filepath.Join(from, name))
		content = bytes.ReplaceAll(content, []byte(from+"/"), []byte(to+"/"))
		err = errors.Join(err, readErr, c.Host.ReplaceFile(filepath.Join(to, name), content))
	}
	moved := filepath.Join(to, filepath.Base(old))
	if err == nil && len(c.readConfiguration(moved)) != len(c.readConfiguration(old)) {
		err = message.Errorf("the copy has other settings:" +
			"\nHINT: use absolute paths to include files from other directories")
	}
	if err != nil {
		return err
	}
	return c.Host.SetConfigFile(moved)
}
