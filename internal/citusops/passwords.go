package citusops

import (
	"context"

	"matriarch/internal/ops"
)

// SetPassword stores the password with which a role connects between nodes, in every group. The database may be empty,
// which selects all. The error is DatabaseErrors if some databases have failed.
func SetPassword(ctx context.Context, r *ops.Runner, database, role, password string) error {
	_, err := callLeader(ctx, r, StorePassword, Request{Database: database, Role: role, Password: password})
	return err
}
