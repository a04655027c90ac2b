// Package statedir stores a node's identity on disk: identifiers, certificate, keys, generated passwords and last known
// peers. It also builds the node's member record for the replicated state.
//
// The commands bootstrap, join and recover write these files. internal/node reads them to open its port, and the
// command line reads them to call the nodes.
//
// Every file is replaced atomically and survives a power cut. Secrets and keys have mode 0600, in directories of mode
// 0700. identity.json is written last, so a state directory that has this file is complete.
//
// The package must never print or log the contents of these files, and never generates an identity by itself.
package statedir
