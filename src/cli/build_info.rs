//! How this program was compiled, and the notice that it is slow if it was not optimised.

use std::sync::LazyLock;

use phalanx_base::IS_OPTIMISED;

/// The version and the kind of build, such as `0.5.0 (release build with failpoints)`.
pub(super) fn long_version() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let kind = match (cfg!(debug_assertions), IS_OPTIMISED) {
            (true, _) => "debug",
            (false, false) => "quick",
            (false, true) => "release",
        };
        let failpoints = match cfg!(feature = "failpoints") {
            true => " with failpoints",
            false => "",
        };
        format!("{} ({kind} build{failpoints})", env!("CARGO_PKG_VERSION"))
    });
    &TEXT
}

/// Says that `subject` is not optimised, and how to get a build that is.
pub(super) fn slowness_of(subject: &str) -> String {
    format!(
        "{subject} is not optimised, and so several times slower; for production and measurements use \
         `make build`, or `cargo build --release` in your own project"
    )
}

/// The notice that a command which starts nodes gives once, unless this build is optimised.
pub(super) fn slowness() -> Option<String> {
    (!IS_OPTIMISED).then(|| slowness_of("this build"))
}
