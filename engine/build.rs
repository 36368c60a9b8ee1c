//! Compiles the C++ layer in `src/duckdb/shim`, and lets the installed binary find `libduckdb.so` in `../lib`.

use std::env;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

const SHIM: &str = "src/duckdb/shim";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rustc-link-arg-bins=-Wl,-rpath,$ORIGIN/../lib");
    println!("cargo::rerun-if-changed={SHIM}");
    println!("cargo::rerun-if-env-changed=DUCKDB_LIB_DIR");
    if env::var_os("DUCKDB_LIB_DIR").is_none() {
        println!("cargo::error=set DUCKDB_LIB_DIR to the directory that contains libduckdb.so");
        return Ok(());
    }
    let headers = unpack_headers(Path::new(&env::var("OUT_DIR")?))?;
    // The library is a release build, and the layout of its classes must match.
    cc::Build::new()
        .cpp(true)
        .std("c++17")
        .define("NDEBUG", None)
        .debug(false)
        .flag("-fvisibility-inlines-hidden")
        .flag("-isystem")
        .flag(&headers)
        .file(format!("{SHIM}/shim.cpp"))
        .try_compile("coldfront_shim")?;
    Ok(())
}

/// Unpacks DuckDB's C++ headers, which are part of the source archive in the `libduckdb-sys` crate.
fn unpack_headers(directory: &Path) -> Result<PathBuf, Box<dyn Error>> {
    const HEADERS: &str = "duckdb/src/include";
    let arguments = ["metadata", "--format-version=1", "--locked", "--filter-platform", &env::var("TARGET")?];
    let metadata: serde_json::Value = serde_json::from_slice(&run(Command::new(env::var("CARGO")?).args(arguments))?)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages.find(|package| package["name"] == "libduckdb-sys");
    let manifest =
        package.and_then(|package| package["manifest_path"].as_str()).ok_or("libduckdb-sys was not found")?;
    let archive = Path::new(manifest).with_file_name("duckdb.tar.gz");
    run(Command::new("tar").arg("-xozf").arg(archive).arg("-C").arg(directory).arg(HEADERS))?;
    Ok(directory.join(HEADERS))
}

fn run(command: &mut Command) -> Result<Vec<u8>, Box<dyn Error>> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(output.stdout)
}
