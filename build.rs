//! Checks the directory of a prebuilt RocksDB, and lets executables find it at run time.
//!
//! With `ROCKSDB_LIB_DIR` set, `librocksdb-sys` links the shared library in that directory instead of compiling its own
//! copy, but sets no rpath for it. Cargo passes linker arguments only to a package's own executables, so every package
//! that links RocksDB needs a build script like this one.

use std::env;
use std::path::Path;

fn main() {
    for variable in ["ROCKSDB_LIB_DIR", "ROCKSDB_COMPILE", "ROCKSDB_STATIC"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    let bundled = env::var("ROCKSDB_COMPILE")
        .is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
    let (false, Ok(directory)) = (bundled, env::var("ROCKSDB_LIB_DIR")) else {
        return;
    };
    if Path::new(&directory).is_relative() {
        println!("cargo::error=ROCKSDB_LIB_DIR must be an absolute path, not '{directory}'");
        return;
    }
    let candidates = ["so", "dylib", "a"].map(|kind| format!("{directory}/librocksdb.{kind}"));
    let Some(library) = candidates.iter().find(|file| Path::new(file).exists()) else {
        println!(
            "cargo::error=there is no librocksdb.so in {directory}: correct ROCKSDB_LIB_DIR, or install \
             it again with `make setup` (in a project of `phalanx new`: `./setup-rocksdb`)"
        );
        return;
    };
    // Rerun if the library is deleted, so that the next build fails instead of the program at startup.
    println!("cargo::rerun-if-changed={library}");
    if env::var_os("ROCKSDB_STATIC").is_some() {
        return;
    }
    // Use `-Xlinker` rather than `-Wl,`, which would split the path at any comma in it.
    for argument in ["-Xlinker", "-rpath", "-Xlinker", &directory] {
        println!("cargo::rustc-link-arg={argument}");
    }
}
