//! The setting that says which cold rows a dump has.

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};

static DUMP_COLD_ROWS: GucSetting<Spelling> = GucSetting::<Spelling>::new(Spelling::Auto);

/// The spellings of a Boolean, and `auto`, which is the same as `on`.
#[derive(Clone, Copy, PostgresGucEnum)]
enum Spelling {
    #[name = c"auto"]
    Auto,
    #[name = c"on"]
    On,
    #[name = c"off"]
    Off,
    #[name = c"true"]
    #[hidden = true]
    True,
    #[name = c"false"]
    #[hidden = true]
    False,
    #[name = c"t"]
    #[hidden = true]
    T,
    #[name = c"f"]
    #[hidden = true]
    F,
    #[name = c"yes"]
    #[hidden = true]
    Yes,
    #[name = c"no"]
    #[hidden = true]
    No,
    #[name = c"y"]
    #[hidden = true]
    Y,
    #[name = c"n"]
    #[hidden = true]
    N,
    #[name = c"1"]
    #[hidden = true]
    One,
    #[name = c"0"]
    #[hidden = true]
    Zero,
}

pub fn has_cold_rows() -> bool {
    use Spelling::{F, False, N, No, Off, Zero};
    !matches!(DUMP_COLD_ROWS.get(), Off | False | F | No | N | Zero)
}

pub(super) fn register() {
    GucRegistry::define_enum_guc(
        c"coldfront.dump_cold_rows",
        c"Sets whether pg_dump and pg_dumpall include the rows that are stored in Iceberg.",
        c"With \"off\", they only refer to them. \"auto\" is the same as \"on\".",
        &DUMP_COLD_ROWS,
        GucContext::Userset,
        GucFlags::default(),
    );
}
