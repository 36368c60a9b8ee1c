//! The statements of a pass and of a restore. The steps run them, and `--print-sql` prints the same text.
//!
//! They are the archiver's only way to a table's rows. The extension therefore applies the same rules as for any other
//! session, such as those of logical replication, and the archiver needs no access to the catalog or the store.

// The parameters of these statements begin with the schema and the name of the table.
pub const PREMAKE: &str = "SELECT coldfront._premake($1, $2)";
pub const PREPARE_CONVERSION: &str = "SELECT coldfront._tier_prepare($1, $2)";
pub const CONVERT: &str = "SELECT coldfront._tier_convert($1, $2)";
pub const HOLD_LAKE_TABLE: &str = "SELECT coldfront._hold_lake_table($1, $2)";
pub const NEXT_CUTOFF: &str = "SELECT coldfront._next_cutoff($1, $2, $3)";
pub const OPEN_ATTEMPT: &str = "SELECT coldfront._attempt_open($1, $2, $3)";
pub const PURGE_INVISIBLE: &str = "SELECT coldfront._purge_invisible($1, $2)";
pub const EXPIRE_COLD: &str = "SELECT coldfront._expire_cold($1, $2)";
pub const EXPIRE_OVERDUE: &str = "SELECT coldfront._expire_overdue($1, $2)";
pub const EXPIRING_PARTITIONS: &str = "SELECT coldfront._expiring_partitions($1, $2)";
pub const EXPIRE_PARTITION_ROWS: &str = "SELECT coldfront._expire_rows_of($3)";
pub const EXPIRE_ROWS: &str = "SELECT coldfront._expire_rows($1, $2)";
pub const EXPIRED_PARTITIONS: &str = "SELECT leaf, name FROM coldfront._expired_partitions($1, $2)";
pub const EXPIRE_PARTITION: &str = "SELECT coldfront._expire_partition($1, $2, $3)";
pub const ROW_TIERS: &str = "SELECT t.relation, t.name, c.relispartition FROM coldfront._row_tiers($1, $2) WITH ORDINALITY AS t \
    JOIN pg_catalog.pg_class AS c ON c.oid = t.relation ORDER BY t.ordinality";
pub const RESTORE: &str =
    "SELECT array_length(partitions, 1), row_count FROM coldfront._restore($1, $2, $3::text::timestamptz)";

pub const DROP_STRAY_CAPTURES: &str = "SELECT coldfront._drop_stray_captures()";
pub const BEGIN_EXPORT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ";
/// `SET` takes no parameters, so the name of the snapshot is appended as a literal.
pub const IMPORT_SNAPSHOT: &str = "SET TRANSACTION SNAPSHOT";
pub const JOIN_EXPORT: &str = "SELECT coldfront._join_export($1)";
pub const AWAIT_EXPORT: &str = "SELECT coldfront._await_export($1)";

// The first parameter of these statements is the ID of an archive attempt.
pub const LEAVES: &str =
    "SELECT l, pg_total_relation_size(l) FROM coldfront.archive_attempt, unnest(leaves) AS l WHERE attempt_id = $1";
pub const REQUIRE_SPACE: &str = "SELECT coldfront._require_space_for_range($1)";
pub const WATCH: &str = "SELECT coldfront._attempt_watch($1, $2)";
pub const PURGE: &str = "SELECT coldfront._attempt_purge($1)";
pub const EXPORT_SNAPSHOT: &str = "SELECT coldfront._attempt_snapshot($1)";
pub const PIECES: &str = "SELECT coldfront._attempt_pieces($1, $2)";
pub const COPY_PIECE: &str = "SELECT coldfront._attempt_copy($1, $2)";
pub const END_EXPORT: &str = "SELECT coldfront._attempt_exported($1, $2)";
pub const NOTE_SNAPSHOT: &str = "SELECT coldfront._attempt_note_snapshot($1)";
pub const REPLAY: &str = "SELECT changes FROM coldfront._attempt_replay($1, false)";
pub const REPLAY_AND_SUM: &str = "SELECT changes, row_count, checksum::text FROM coldfront._attempt_replay($1, true)";
pub const VERIFY: &str = "SELECT coldfront._attempt_verify($1, $2, $3::text::numeric)";
pub const LOCK_TIERS: &str = "SELECT coldfront._attempt_lock($1, $2)";
pub const CUT_OVER: &str = "SELECT coldfront._attempt_flip($1)";
pub const DROP_PARTITIONS: &str = "SELECT coldfront._attempt_drop($1)";

// The first parameter of these statements is the OID of a table or a partition that is tiered by rows.
pub const ADVANCE_CUTOFF: &str = "SELECT coldfront._for_owner($1, '_advance_row_cutoff')";
pub const ADVANCE_EXCLUDES_READERS: &str = "SELECT coldfront._advance_excludes_readers($1)";
pub const HAS_ROWS_TO_RESTORE: &str = "SELECT coldfront._restore_bound($1) IS NOT NULL";
pub const RESTORE_ROWS: &str =
    "SELECT settled_by, blocks_others FROM coldfront._restore_rows($1, coldfront._restore_bound($1))";
pub const LOWER_CUTOFF: &str = "SELECT coldfront._for_owner($1, '_lower_row_cutoff')";
pub const FIRST_PASS_ID: &str = "SELECT coldfront._first_pass_id($1)";
pub const BEGIN_ROW_PASS: &str = "SELECT pass, in_phase FROM coldfront._begin_row_pass($1)";
pub const ANALYZE_COLD_TIER: &str =
    "SELECT coldfront._for_owner(format('%I.%I', $1, $2)::regclass, '_analyze_cold_tier')";

// These are the steps of a pass over such a table. The third parameter is the number of the pass, and the fourth is a text.
pub const FIRST_PASS_STEP: &str =
    "SELECT coldfront._step_for_owner($1, '_first_pass_step', $3), coldfront._blocks_others()";
pub const FINISH_FIRST_PASS: &str = "SELECT coldfront._step_for_owner($1, '_finish_first_pass', $3)";
pub const DROP_FORMER_FILES: &str = "SELECT coldfront._step_for_owner($1, '_drop_former_files', $3)";
pub const FAIL_FIRST_PASS: &str = "SELECT coldfront._fail_first_pass($1, $3, $4)::text";
pub const GIVE_UP_FIRST_PASS: &str = "SELECT coldfront._give_up_first_pass($1, $3, $4)::text";
pub const COUNT_PASS_ERROR: &str = "SELECT coldfront._count_pass_error($1, $3, $4)";
pub const SKIP_STEP: &str = "SELECT coldfront._skip_step($1, $3, $4)::text";
pub const BEGIN_WAIT: &str = "SELECT * FROM coldfront._begin_wait($1, $3)";
pub const END_WAIT: &str = "SELECT * FROM coldfront._end_wait($1, $3)";
pub const MOVE_ROWS: &str = "SELECT * FROM coldfront._move_rows($1, $2, $3)";
pub const PACK_ROWS: &str = "SELECT coldfront._pack_next_rows($1, $3), coldfront._blocks_others()";
pub const NEXT_ROW_PHASE: &str =
    "SELECT coalesce(coldfront._resume_moving($1, $3), coldfront._next_row_phase($1, $3, $4), 'outdated')";
pub const HAS_SHRUNK_ENOUGH: &str = "SELECT coldfront._has_shrunk_enough($1)";
pub const SHRINK_EARLY: &str = "SELECT coldfront._shrink_early($1, $2, $3)";
pub const HAS_ROOM_TO_REBUILD: &str = "SELECT coldfront._has_room_to_rebuild($1, $4::regclass)";
pub const HAS_ROOM_FOR_COLD_INDEXES: &str = "SELECT coldfront._has_room_for_cold_indexes($1)";
pub const VALID_INDEXES: &str = "SELECT ARRAY(SELECT coldfront._valid_indexes($1))";
