package takeover

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/google/renameio/v2"

	"matriarch/fsm"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
)

// Phase says who manages the server of one host. A host passes through the phases in order, and may skip some.
type Phase string

// These are the phases of a host.
const (
	StandingBy     Phase = "standing_by"     // Patroni manages the server.
	PatroniStopped Phase = "patroni_stopped" // The node only answers health checks.
	Managed        Phase = "managed"         // The agent manages the server.
	Released       Phase = "released"        // The agent has stopped, and Patroni has not started yet.
	Returned       Phase = "returned"        // Patroni manages the server again.
)

// Record is a host's durable state of a takeover. Only root can read it, because it may contain passwords.
type Record struct {
	Phase   Phase           `json:"phase"`
	Service patroni.Service `json:"service"`
	// ConfigDigest identifies the version of Patroni's keys from which the node's configuration file was written.
	ConfigDigest string `json:"config_digest"`
	PGListen     string `json:"pg_listen,omitempty"` // see Translate
	ConfFile     string `json:"conf_file"`           // the path of postgresql.conf
	HBAFile      string `json:"hba_file"`
	IdentFile    string `json:"ident_file"`

	// The following fields are saved just before Patroni is stopped.
	Dynamic  patroni.Config `json:"dynamic,omitempty"`
	Conf     []byte         `json:"conf,omitempty"`      // the content of postgresql.conf
	AutoConf []byte         `json:"auto_conf,omitempty"` // the content of postgresql.auto.conf

	Adopted Baseline `json:"adopted,omitzero"`

	// Role is the role that health checks report while neither Patroni nor the agent manages the server.
	Role Role `json:"role,omitzero"`
	// WasManaged means that the agent may have changed the server's configuration.
	WasManaged bool `json:"was_managed,omitempty"`
	// IsSyncPinned means that an undo may have set synchronous_standby_names with ALTER SYSTEM.
	IsSyncPinned bool `json:"is_sync_pinned,omitempty"`
}

// Baseline is the configuration with which the agent began. An undo compares it with the present one.
type Baseline struct {
	Dynamic    patroni.Config `json:"dynamic"`
	Parameters fsm.Parameters `json:"parameters"`
	Slots      []fsm.Slot     `json:"slots"`
}

// Role is the role of one postmaster, as a load balancer needs to know it.
type Role struct {
	Postmaster    int  `json:"postmaster"` // the process ID
	IsPrimary     bool `json:"is_primary"`
	IsSynchronous bool `json:"is_synchronous"`
	IsInQuorum    bool `json:"is_in_quorum,omitempty"`
}

func recordFile(stateDir string) string { return filepath.Join(stateDir, "takeover.json") }

// MarkerFile returns the path of the file whose existence keeps systemd from starting Patroni.
func MarkerFile(stateDir string) string { return filepath.Join(stateDir, "taken-over") }

// ReadRecord reads a host's record. A host that never ran Patroni has the phase Managed, and no Service.
func ReadRecord(stateDir string) (Record, error) {
	r := Record{Phase: Managed}
	if err := host.ReadRunJSON(recordFile(stateDir), &r); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return r, fmt.Errorf("could not read %s: %w", recordFile(stateDir), err)
	}
	return r, nil
}

// CameFromPatroni reports whether the host came from a Patroni cluster.
func (r Record) CameFromPatroni() bool { return r.Service.ConfigPath != "" }

// Save durably writes the record.
func (r Record) Save(stateDir string) error {
	text, _ := json.Marshal(r)
	err := osuser.WithOwnRights(func() error {
		return errors.Join(renameio.WriteFile(recordFile(stateDir), text, 0o600), durable.SyncDir(stateDir))
	})
	if err != nil {
		return fmt.Errorf("could not save the state of the takeover: %w", err)
	}
	return nil
}

func digest(value any) string {
	text, _ := json.Marshal(value)
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

// Step is one action of a node in a takeover. Every step can be repeated.
type Step string

// These steps move a cluster to Matriarch.
const (
	CreateRoles      Step = "create the roles"
	PausePatroni     Step = "pause Patroni"
	ConfirmPause     Step = "confirm the pause"
	StopPatroni      Step = "stop Patroni"
	AdoptServer      Step = "adopt the server" // The caller has proved the history of a standby.
	CloneServer      Step = "clone the server"
	DropPatroniSlots Step = "drop Patroni's slots"
)

// These steps give a cluster back to Patroni.
const (
	TransferChanges   Step = "write the changes to Patroni's store"
	PromoteServer     Step = "promote the server"
	ReturnCitus       Step = "give the extension citus back"
	StartPatroni      Step = "start Patroni"
	ResetSyncKey      Step = "reset Patroni's /sync key"
	UnpinSync         Step = "let Patroni choose the synchronous standbys"
	RemoveSecondaries Step = "remove the standbys from pg_dist_node"
	ResumePatroni     Step = "resume Patroni"
	RemoveAccess      Step = "remove Matriarch's slots and logins"
)
