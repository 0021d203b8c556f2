//! Lets the server and its tests find a prebuilt RocksDB at run time. See `setup-rocksdb`.

use std::env;
use std::path::Path;

fn main() {
    for variable in ["ROCKSDB_LIB_DIR", "ROCKSDB_COMPILE", "ROCKSDB_STATIC"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    let bundled = env::var("ROCKSDB_COMPILE")
        .is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
    let is_static = bundled || env::var_os("ROCKSDB_STATIC").is_some();
    if is_static || env::var_os("CARGO_FEATURE_SERVER").is_none() {
        return;
    }
    if let Ok(directory) = env::var("ROCKSDB_LIB_DIR") {
        for argument in ["-Xlinker", "-rpath", "-Xlinker", &directory] {
            println!("cargo::rustc-link-arg={argument}");
        }
    } else if Path::new(".cargo").is_dir() && !Path::new(".cargo/rocksdb.toml").exists() {
        println!("cargo::rerun-if-changed=.cargo");
        println!("cargo::warning=compiling RocksDB is slow: ./setup-rocksdb gets a prebuilt one");
    }
}
