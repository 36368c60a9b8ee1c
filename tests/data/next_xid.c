/* Lets a test skip transaction IDs, so that it reaches a wraparound in seconds and without a restart. */
#include "postgres.h"

#include "access/clog.h"
#include "access/subtrans.h"
#include "access/transam.h"
#include "fmgr.h"
#include "storage/lwlock.h"

PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(skip_xids);

/* The next ID becomes a multiple of 2^20, so it is the first of its page in each log, which PostgreSQL then creates. */
Datum
skip_xids(PG_FUNCTION_ARGS)
{
	LWLockAcquire(XidGenLock, LW_EXCLUSIVE);
	TransamVariables->nextXid.value = (TransamVariables->nextXid.value + PG_GETARG_INT64(0)) >> 20 << 20;
	LWLockRelease(XidGenLock);
	PG_RETURN_VOID();
}
