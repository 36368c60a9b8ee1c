//! Reads the offsets in `layouts.h` from the headers of the PostgreSQL that pgrx builds for.

use std::{env, error::Error, path::PathBuf};

use pgrx_pg_config::{PgConfig, Pgrx};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=PGRX_PG_CONFIG_PATH");
    let is_selected = |version: &&str| env::var_os(format!("CARGO_FEATURE_{}", version.to_uppercase())).is_some();
    let version =
        ["pg16", "pg17", "pg18"].into_iter().find(is_selected).ok_or("no version of PostgreSQL is selected")?;
    let config = PgConfig::from_env().or_else(|_| Pgrx::from_config()?.get(version))?;
    bindgen::builder()
        .header("layouts.h")
        .clang_arg(format!("-I{}", config.includedir_server()?.display()))
        .clang_args(config.cppflags()?.to_string_lossy().split_whitespace())
        .allowlist_var("(OFFSET|BYTES|VALUE)_.*")
        .parse_callbacks(Box::new(bindgen::CargoCallbacks::new()))
        .generate()?
        .write_to_file(PathBuf::from(env::var("OUT_DIR")?).join("layouts.rs"))?;
    Ok(())
}
