/*
 * Stands for the extensions that reach a table's rows in ways of their own. tests/routes/test_other_extensions.py compiles it.
 *
 * other.paths   replaces the paths of a table as a scan hint of pg_hint_plan does
 * other.plan    replaces a finished custom scan with a scan of this kind
 * other.skips   names the hooks that do not call their predecessors
 */
#include "postgres.h"

#include "access/genam.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/transam.h"
#include "executor/executor.h"
#include "fmgr.h"
#include "nodes/extensible.h"
#include "nodes/tidbitmap.h"
#include "optimizer/pathnode.h"
#include "optimizer/paths.h"
#include "optimizer/planner.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/snapmgr.h"

PG_MODULE_MAGIC;

static bool rebuilds_paths;
static char *forced_plan;
static char *skips;
static planner_hook_type next_planner;
static set_rel_pathlist_hook_type next_paths;
static ExecutorStart_hook_type next_start;

static void do_nothing(CustomScanState *node) {}
static void begin_empty(CustomScanState *node, EState *estate, int flags) {}
static TupleTableSlot *no_row(CustomScanState *node) { return NULL; }
static const CustomExecMethods empty_execution = {"Other", begin_empty, no_row, do_nothing, do_nothing};

static Node *
create_empty(CustomScan *scan)
{
	CustomScanState *state = makeNode(CustomScanState);

	state->methods = &empty_execution;
	return (Node *) state;
}

static const CustomScanMethods empty_scan = {"Other", create_empty};

/* The plans of the tests have the scan in a chain of left children, or as the first member of an Append. */
static void
force_scan(Plan *plan)
{
	if (plan == NULL)
		return;
	if (IsA(plan, CustomScan) && ((Scan *) plan)->scanrelid > 0 && strcmp(forced_plan, "custom") == 0)
		((CustomScan *) plan)->methods = &empty_scan;
	else if (IsA(plan, CustomScan) && ((Scan *) plan)->scanrelid > 0)
		plan->type = T_SeqScan;
	else
		force_scan(IsA(plan, Append) ? linitial(((Append *) plan)->appendplans) : plan->lefttree);
}

static PlannedStmt *
plan(Query *query, const char *text, int options, ParamListInfo params)
{
	PlannedStmt *planned = (next_planner && !strstr(skips, "planner") ? next_planner : standard_planner) (query, text, options, params);

	if (*forced_plan)
		force_scan(planned->planTree);
	return planned;
}

static void
paths(PlannerInfo *root, RelOptInfo *rel, Index index, RangeTblEntry *entry)
{
	if (next_paths && !strstr(skips, "paths"))
		next_paths(root, rel, index, entry);
	if (!rebuilds_paths || entry->rtekind != RTE_RELATION || entry->relkind != RELKIND_RELATION || entry->inh ||
		entry->relid < FirstNormalObjectId || IS_DUMMY_REL(rel))
		return;
	rel->pathlist = rel->partial_pathlist = NIL;
	add_path(rel, create_seqscan_path(root, rel, rel->lateral_relids, 0));
	create_index_paths(root, rel);
}

static void
start(QueryDesc *description, int flags)
{
	(next_start && !strstr(skips, "executor") ? next_start : standard_ExecutorStart) (description, flags);
}

void
_PG_init(void)
{
	DefineCustomBoolVariable("other.paths", "", NULL, &rebuilds_paths, false, PGC_USERSET, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("other.plan", "", NULL, &forced_plan, "", PGC_USERSET, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("other.skips", "", NULL, &skips, "", PGC_USERSET, 0, NULL, NULL, NULL);
	next_planner = planner_hook;
	planner_hook = plan;
	next_paths = set_rel_pathlist_hook;
	set_rel_pathlist_hook = paths;
	next_start = ExecutorStart_hook;
	ExecutorStart_hook = start;
}

/* count_rows(table regclass, index regclass, method text) counts the rows of a table without the executor. */
PG_FUNCTION_INFO_V1(count_rows);
Datum
count_rows(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), AccessShareLock);
	Relation	index = index_open(PG_GETARG_OID(1), AccessShareLock);
	char	   *method = text_to_cstring(PG_GETARG_TEXT_PP(2));
	TupleTableSlot *slot = table_slot_create(table, NULL);
	Snapshot	snapshot = GetActiveSnapshot();
	int64		count = 0;

	if (strcmp(method, "index") == 0)
	{
#if PG_VERSION_NUM >= 180000
		IndexScanDesc scan = index_beginscan(table, index, snapshot, NULL, 0, 0);
#else
		IndexScanDesc scan = index_beginscan(table, index, snapshot, 0, 0);
#endif

		index_rescan(scan, NULL, 0, NULL, 0);
		while (index_getnext_slot(scan, ForwardScanDirection, slot))
			count++;
		index_endscan(scan);
	}
	else
	{
		TableScanDesc scan;

		if (strcmp(method, "parallel") == 0)
		{
			ParallelTableScanDesc shared = palloc0(table_parallelscan_estimate(table, snapshot));

			table_parallelscan_initialize(table, shared, snapshot);
			scan = table_beginscan_parallel(table, shared);
		}
		else if (strcmp(method, "bitmap") == 0)
#if PG_VERSION_NUM / 10000 == 17
			scan = table_beginscan_bm(table, snapshot, 0, NULL, true);
#else
			scan = table_beginscan_bm(table, snapshot, 0, NULL);
#endif
		else if (strcmp(method, "sample") == 0)
			scan = table_beginscan_sampling(table, snapshot, 0, NULL, true, false, true);
		else
			scan = table_beginscan(table, snapshot, 0, NULL);
		while (table_scan_getnextslot(scan, ForwardScanDirection, slot))
			count++;
		table_endscan(scan);
	}
	ExecDropSingleTupleTableSlot(slot);
	index_close(index, NoLock);
	table_close(table, NoLock);
	PG_RETURN_INT64(count);
}
