package citus

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
)

// Citus gives every bigint sequence on a worker the range that begins at (group << 48) + 1, and restarts the sequence
// there whenever it creates the sequence on that worker. A group that is registered again would repeat its values.
// Matriarch therefore divides the range into blocks, and starts each registration in an unused block (decision 89).
const (
	sequenceRangeBits = 48
	sequenceBlockBits = 40
	lastSequenceBlock = 1<<(sequenceRangeBits-sequenceBlockBits) - 1
)

// createSequenceBlocks makes the table in which the coordinator records the highest used block of each group number.
const createSequenceBlocks = `CREATE TABLE IF NOT EXISTS matriarch.sequence_blocks (
	groupid int PRIMARY KEY, last_used int NOT NULL)`

// sequenceRangeStart returns the MINVALUE that Citus gives the bigint sequences of a worker group.
func sequenceRangeStart(g fsm.GroupID) int64 { return int64(g)<<sequenceRangeBits + 1 }

// nextSequenceBlock returns the first block above both the block that the coordinator recorded and the block that the
// worker's sequences have reached. Block 0 is never returned: the number may have been used before an adoption.
func nextSequenceBlock(g fsm.GroupID, recorded, reached int) (int, error) {
	next := max(recorded, reached) + 1
	if next > lastSequenceBlock {
		return 0, fmt.Errorf("group %d has used up its range of sequence values, and would repeat them: "+
			"join its hosts under another group number", g)
	}
	return next, nil
}

// recordSequenceBlock is the step that marks the blocks of a group up to block as used.
type recordSequenceBlock struct {
	group fsm.GroupID
	block int
}

// On is the coordinator.
func (recordSequenceBlock) On() fsm.GroupID { return 0 }

func (s recordSequenceBlock) String() string {
	return fmt.Sprintf("record sequence block %d of group %d", s.block, s.group)
}

func (s recordSequenceBlock) queue(b *pgx.Batch) {
	const upsert = `INSERT INTO matriarch.sequence_blocks AS b VALUES ($1::int, $2::int)
		ON CONFLICT (groupid) DO UPDATE SET last_used = greatest(b.last_used, excluded.last_used)`
	queue(b, s.String(), nil, upsert, int(s.group), s.block)
}

// readReachedBlock returns the highest block from which a sequence of the worker has drawn a value. It ignores
// the last block and values beyond it: any user can set a sequence to such a value, which would use up the range.
func readReachedBlock(ctx context.Context, worker Querier, g fsm.GroupID) (block int, err error) {
	const sql = `SELECT coalesce(max((last_value - min_value) >> $2::int), 0)
		FROM pg_sequences WHERE min_value = $1::bigint AND (last_value - min_value) >> $2::int < $3::int`
	err = worker.QueryRow(ctx, sql, sequenceRangeStart(g), sequenceBlockBits, lastSequenceBlock).Scan(&block)
	if err != nil {
		return 0, fmt.Errorf("read the sequences of group %d: %w", g, err)
	}
	return block, nil
}

const dropSequenceTrigger = `SET LOCAL citus.enable_ddl_propagation = off; SET LOCAL client_min_messages = warning;
	DROP FUNCTION IF EXISTS matriarch.skip_used_sequence_values() CASCADE;`

// sequenceTriggerSQL returns the statements that make a worker advance each sequence to a block as soon as Citus has
// given the sequence its range. The trigger runs inside the transaction that activates the worker, so no client can
// draw a value in between.
func sequenceTriggerSQL(g fsm.GroupID, block int) string {
	const create = `CREATE FUNCTION matriarch.skip_used_sequence_values() RETURNS event_trigger
		LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
		BEGIN
			PERFORM setval(seqrelid, greatest(pg_sequence_last_value(seqrelid), %d))
			FROM pg_event_trigger_ddl_commands() JOIN pg_sequence ON seqrelid = objid
			WHERE classid = 'pg_class'::regclass AND seqmin = %d;
		END $$;
		CREATE EVENT TRIGGER matriarch_skip_used_sequence_values ON ddl_command_end WHEN TAG IN ('ALTER SEQUENCE')
			EXECUTE FUNCTION matriarch.skip_used_sequence_values();
		ALTER EVENT TRIGGER matriarch_skip_used_sequence_values ENABLE ALWAYS`
	start := sequenceRangeStart(g)
	return dropSequenceTrigger + fmt.Sprintf(create, start+int64(block)<<sequenceBlockBits, start)
}

// applyMemberStep runs one step that adds, activates or removes a node.
func (r *round) applyMemberStep(ctx context.Context, step Step) error {
	switch s := step.(type) {
	case AddNode:
		return r.activateWorker(ctx, s.Group, step)
	case ActivateNode:
		return r.activateWorker(ctx, s.Row.Group, step)
	case RemoveNode:
		return r.transact(ctx, 0, true, append(r.sequenceRecord(ctx, r.want.Database, s.Row), step)...)
	}
	return r.transact(ctx, step.On(), true, step)
}

// activateWorker runs a step in which Citus creates the sequences on a worker, and starts them in an unused block.
func (r *round) activateWorker(ctx context.Context, g fsm.GroupID, step Step) error {
	block, err := r.chooseSequenceBlock(ctx, g)
	if err == nil {
		err = r.execOnPrimary(ctx, g, sequenceTriggerSQL(g, block))
	}
	if err != nil {
		return fmt.Errorf("prepare the sequences of group %d: %w", g, err)
	}
	err = r.transact(ctx, 0, true, recordSequenceBlock{group: g, block: block}, step)
	// A trigger that stays behind only moves sequences forward, and the next activation replaces it.
	return errors.Join(err, r.execOnPrimary(ctx, g, dropSequenceTrigger))
}

func (r *round) chooseSequenceBlock(ctx context.Context, g fsm.GroupID) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	places := r.want.places()
	coordinator, err := r.session(ctx, places[0])
	if err != nil {
		return 0, err
	}
	const sql = "SELECT coalesce(max(last_used), 0) FROM matriarch.sequence_blocks WHERE groupid = $1::int"
	var recorded int
	if err := coordinator.QueryRow(ctx, sql, int(g)).Scan(&recorded); err != nil {
		return 0, err
	}
	worker, err := r.session(ctx, places[g])
	if err != nil {
		return 0, err
	}
	reached, err := readReachedBlock(ctx, worker, g)
	if err != nil {
		return 0, err
	}
	return nextSequenceBlock(g, recorded, reached)
}

// execOnPrimary runs statements on a group's primary, in one transaction that proves the leader's term.
func (r *round) execOnPrimary(ctx context.Context, g fsm.GroupID, statements string) error {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	s, err := r.session(ctx, r.want.places()[g])
	if err != nil {
		return err
	}
	return r.write(ctx, s, false, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, statements, pgx.QueryExecModeSimpleProtocol)
		return err
	})
}

// sequenceRecord returns the step that records how far the sequences of a departing primary have come. It returns no
// step for a secondary, or if the primary does not answer: the block of its registration then remains the last one.
func (p *Pool) sequenceRecord(ctx context.Context, database string, row Row) []Step {
	if !row.primary() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, p.times(connectTimeout+observeTimeout))
	defer cancel()
	worker, err := p.dialFor(ctx, 0, row.Addr, database, closeTimeout)
	if err != nil {
		return nil
	}
	defer closeConn(worker)
	block, err := readReachedBlock(ctx, worker, row.Group)
	if err != nil {
		return nil
	}
	return []Step{recordSequenceBlock{group: row.Group, block: block}}
}
