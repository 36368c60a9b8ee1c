/* Lets a test skip transaction IDs, so that it reaches a wraparound in seconds and without a restart. */
#include "postgres.h"

#include "access/clog.h"
#include "access/subtrans.h"
#include "access/transam.h"
#include "fmgr.h"
#include "storage/lwlock.h"

#if PG_VERSION_NUM < 170000
#define TransamVariables ShmemVariableCache
#endif

PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(set_next_xid);

/*
 * Raises the next ID, with its epoch. PostgreSQL creates a page of each log when it assigns the first ID of that page, and a
 * multiple of 2^15 is the first in both logs.
 */
Datum
set_next_xid(PG_FUNCTION_ARGS)
{
	uint64		target = PG_GETARG_INT64(0);
	FullTransactionId *next = &TransamVariables->nextXid;

	LWLockAcquire(XidGenLock, LW_EXCLUSIVE);
	next->value = Max(next->value, target >> 15 << 15);
	while (next->value < target || !TransactionIdIsNormal(XidFromFullTransactionId(*next)))
	{
		ExtendCLOG(XidFromFullTransactionId(*next));
		ExtendSUBTRANS(XidFromFullTransactionId(*next));
		FullTransactionIdAdvance(next);
	}
	LWLockRelease(XidGenLock);
	PG_RETURN_VOID();
}
