package container

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"uuid"

	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// These are the ports of a container.
const (
	postgresPort     = "5432"
	primaryProxyPort = "6432"
	workerProxyPort  = "6433"
	standbyProxyPort = "6434"
	peerPort         = "7400"
	discoveryPort    = "7401"
	apiPort          = "8008"
	probePort        = "8009"
)

// buildConfig returns the node's configuration. The environment determines some keys. All others keep the values that
// they have in the file on the volume, so that an operator can edit them.
func buildConfig(e Environment, v Volume) (config.Config, error) {
	cfg, err := config.Load(v.ConfigFile())
	if errors.Is(err, fs.ErrNotExist) {
		cfg, err = config.Default(), nil
		cfg.Proxy.Mode = "move"
	}
	if err != nil {
		return cfg, err
	}
	cfg.Node.ID = uuid.New().String() // A new node needs an ID for validation. Bootstrap and join replace it.
	if id, err := v.stateDir().Load(); err == nil {
		cfg.Node.ID, cfg.Node.Site = string(id.NodeID), string(id.Fixed.Site)
	} else if !errors.Is(err, statedir.ErrNotMember) {
		return cfg, err
	}
	cfg.Node.Name = e.Name
	cfg.Node.Group = int(e.Group)
	cfg.Node.Zone = e.Zone
	cfg.Node.Site = cmp.Or(e.Site, cfg.Node.Site)
	cfg.Citus.Enabled = e.UsesCitus
	cfg.StateDir, cfg.Log = string(v.stateDir()), config.Log{Level: e.LogLevel, Format: e.LogFormat}
	cfg.Advertise, cfg.API.Advertise = e.Host+":"+peerPort, e.Host+":"+apiPort
	cfg.PostgreSQL.Advertise, cfg.Certificates.Names = e.Host+":"+postgresPort, e.ClientNames
	cfg.Proxy.Primary.Listen, cfg.Proxy.Standby.Listen = "0.0.0.0:"+primaryProxyPort, "0.0.0.0:"+standbyProxyPort
	if e.WALVolume != "" {
		cfg.PostgreSQL.WALDir = e.WALVolume.path(stateDirName)
	}
	if e.UsesCitus {
		cfg.Proxy.Worker.Listen = "0.0.0.0:" + workerProxyPort
	}
	cfg.SourceAddresses, err = listOwnAddresses()
	if err != nil {
		return cfg, err
	}
	return cfg, cfg.Validate()
}

// listOwnAddresses returns the IP addresses from which this container can connect to others.
func listOwnAddresses() (addresses []string, err error) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("could not list the container's addresses: %w", err)
	}
	for _, a := range all {
		if network, ok := a.(*net.IPNet); ok && network.IP.IsGlobalUnicast() {
			addresses = append(addresses, network.IP.String())
		}
	}
	slices.Sort(addresses)
	return addresses, nil
}

// checkImage returns an error if the image's PostgreSQL does not fit the node's configuration or its data directory.
func checkImage(tools host.Tools, cfg config.Config) error {
	var errs []error
	if cfg.Citus.Enabled && tools.IsCitusMissing() {
		errs = append(errs, message.Errorf("the image has no Citus:"+
			"\nHINT: use another base image, or set MATRIARCH_CITUS=false"))
	}
	data, err := readDataVersion(cfg.PostgreSQL.DataDir) // The agent reports a damaged file.
	if err == nil && data.Major() != tools.Version.Major() {
		errs = append(errs, message.Errorf("the volume has data of PostgreSQL %d, but the image has PostgreSQL %d:"+
			"\nHINT: use an image with the former version", data.Major(), tools.Version.Major()))
	}
	return errlist.Join(errs...)
}

func readDataVersion(dataDir string) (pgformat.Version, error) {
	text, err := os.ReadFile(filepath.Join(dataDir, "PG_VERSION"))
	if err != nil {
		return 0, err
	}
	return pgformat.ParseVersion(string(text))
}
