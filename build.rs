//! Lets executables find a prebuilt RocksDB at run time.
//!
//! With `ROCKSDB_LIB_DIR` set, `librocksdb-sys` links the shared library in that directory instead of compiling its own
//! copy, but does not record where it is. Cargo passes linker arguments only to a package's own executables, so every
//! package that links RocksDB needs this script.

use std::env;

fn main() {
    for variable in ["ROCKSDB_LIB_DIR", "ROCKSDB_COMPILE"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    let bundled = env::var("ROCKSDB_COMPILE")
        .is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
    if let (false, Ok(directory)) = (bundled, env::var("ROCKSDB_LIB_DIR")) {
        // Not `-Wl,`, which would split the path at a comma.
        for argument in ["-Xlinker", "-rpath", "-Xlinker", &directory] {
            println!("cargo::rustc-link-arg={argument}");
        }
    }
}
