// Package packages contains the sources of the .deb and .rpm packages, and a test that installs and removes the
// packages. `make packages` builds them, and `make packages-test` tests them.
//
// Installing, upgrading or removing a package never starts or stops a node. Removing a package stops the gateway, and
// keeps the configuration, the state directory and the data directory. The packaged matriarch.yml is the same in every
// version, so that the package manager never prompts about the file during an upgrade.
package packages
