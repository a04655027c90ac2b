/*
 * The parts of a shard move that cannot be written in SQL.
 */
#include "postgres.h"

#include "access/heapam.h"
#include "access/table.h"
#include "access/xact.h"
#include "executor/spi.h"
#include "fmgr.h"
#include "utils/builtins.h"
#include "utils/rel.h"

#include "citus.h"

PG_FUNCTION_INFO_V1(citus_standin_mark_move);
PG_FUNCTION_INFO_V1(citus_standin_fill);

/* Takes a lock until the transaction ends, so that get_rebalance_progress can see the shard's move in pg_locks. */
Datum
citus_standin_mark_move(PG_FUNCTION_ARGS)
{
	LOCKTAG		tag;

	SET_LOCKTAG_ADVISORY(tag, MyDatabaseId, PG_GETARG_INT32(1), (uint32) PG_GETARG_INT64(0), 9);
	(void) LockAcquire(&tag, ExclusiveLock, false, false);
	PG_RETURN_VOID();
}

/*
 * Fills a table with the rows of a query. The table must have been created in this transaction, and must have no
 * indexes. The rows are frozen, so that they are visible to transactions that started before the move.
 */
Datum
citus_standin_fill(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), AccessExclusiveLock);

	SPI_connect();
	if (table->rd_createSubid == InvalidSubTransactionId ||
		SPI_execute(text_to_cstring(PG_GETARG_TEXT_PP(1)), true, 0) != SPI_OK_SELECT ||
		SPI_tuptable->tupdesc->natts != RelationGetNumberOfAttributes(table))
		elog(ERROR, "cannot fill \"%s\"", RelationGetRelationName(table));
	for (uint64 i = 0; i < SPI_processed; i++)
	{
		SPI_tuptable->vals[i]->t_tableOid = RelationGetRelid(table);
		heap_insert(table, SPI_tuptable->vals[i], GetCurrentCommandId(true), HEAP_INSERT_SKIP_FSM | HEAP_INSERT_FROZEN, NULL);
	}
	SPI_finish();
	table_close(table, NoLock);
	PG_RETURN_VOID();
}
