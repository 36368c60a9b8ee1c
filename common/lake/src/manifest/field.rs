//! Field IDs from the Iceberg specification: "Manifests", "Manifest Lists" and "Reserved Field IDs".

// The fields of a manifest entry.
pub const STATUS: i32 = 0;
pub const SNAPSHOT_ID: i32 = 1;
pub const DATA_FILE: i32 = 2;
pub const SEQUENCE_NUMBER: i32 = 3;
pub const FILE_SEQUENCE_NUMBER: i32 = 4;
pub const FILE_PATH: i32 = 100;
pub const FILE_FORMAT: i32 = 101;
pub const PARTITION: i32 = 102;
pub const RECORD_COUNT: i32 = 103;
pub const FILE_SIZE: i32 = 104;
pub const COLUMN_SIZES: i32 = 108;
pub const VALUE_COUNTS: i32 = 109;
pub const NULL_VALUE_COUNTS: i32 = 110;
pub const LOWER_BOUNDS: i32 = 125;
pub const UPPER_BOUNDS: i32 = 128;
pub const KEY_METADATA: i32 = 131;
pub const SPLIT_OFFSETS: i32 = 132;
pub const CONTENT: i32 = 134;
pub const EQUALITY_IDS: i32 = 135;
pub const NAN_VALUE_COUNTS: i32 = 137;
pub const SORT_ORDER_ID: i32 = 140;
pub const FIRST_ROW_ID: i32 = 142;
pub const REFERENCED_DATA_FILE: i32 = 143;
pub const CONTENT_OFFSET: i32 = 144;
pub const CONTENT_SIZE: i32 = 145;

// The fields of a manifest list entry.
pub const MANIFEST_PATH: i32 = 500;
pub const MANIFEST_LENGTH: i32 = 501;
pub const PARTITION_SPEC_ID: i32 = 502;
pub const ADDED_SNAPSHOT_ID: i32 = 503;
pub const ADDED_FILES: i32 = 504;
pub const EXISTING_FILES: i32 = 505;
pub const DELETED_FILES: i32 = 506;
pub const PARTITIONS: i32 = 507;
pub const CONTAINS_NULL: i32 = 509;
pub const LOWER_BOUND: i32 = 510;
pub const UPPER_BOUND: i32 = 511;
pub const ADDED_ROWS: i32 = 512;
pub const EXISTING_ROWS: i32 = 513;
pub const DELETED_ROWS: i32 = 514;
pub const MANIFEST_SEQUENCE_NUMBER: i32 = 515;
pub const MIN_SEQUENCE_NUMBER: i32 = 516;
pub const MANIFEST_CONTENT: i32 = 517;
pub const CONTAINS_NAN: i32 = 518;
pub const MANIFEST_KEY_METADATA: i32 = 519;
pub const MANIFEST_FIRST_ROW_ID: i32 = 520;

// The columns of a position delete file.
pub const DELETE_FILE_PATH: i32 = 2_147_483_546;
pub const DELETE_POSITION: i32 = 2_147_483_545;
