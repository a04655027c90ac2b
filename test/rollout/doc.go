// Command rollout tests operational procedures on realistic hosts: containers that run systemd, are attached to a
// private bridge, and are managed through ssh and Ansible.
//
// It is run by `make rollout`, and by .ci/run with -reduced. It requires root, systemd-nspawn, mmdebstrap and Ansible
// (see deploy/deps-rollout.sh).
//
// tree.sh builds the root file systems, and host.sh boots a host on an overlay of one of them. Everything runs in
// network, mount and PID namespaces (sandbox.go) that disappear when the program exits. Cgroups and overlays are
// removed afterwards. steps.go lists the steps, each of which is one function. takeover.go has those of -takeover.
//
// The program does not touch the test machine's own services or network, or any file outside its cache, its work
// directory and the -out directory.
package main
