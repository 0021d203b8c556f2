//! The files of `runtime/` that an engine evaluates before a module.

/// Embeds files from `runtime/` as `(module name, source)` pairs. List each file after those that it imports.
macro_rules! runtime_files {
    ($($name:literal),*) => {
        &[$((concat!("phalanx:/", $name), include_str!(concat!("../runtime/", $name)))),*]
    };
}
pub(crate) const GLOBALS: &[(&str, &str)] = runtime_files!("clock.js", "globals.js");
/// The extra globals of `api: 2` and `api: 3`.
pub(crate) const GLOBALS_2: &[(&str, &str)] = runtime_files!(
    "intl.js",
    "search-params.js",
    "sort.js",
    "web.js",
    "globals2.js"
);
pub(crate) const NATIVE: &[(&str, &str)] = runtime_files!("json.js", "native.js");
pub(crate) const RUNTIME: &[(&str, &str)] = runtime_files!(
    "declared.js",
    "schema.js",
    "mistakes.js",
    "contracts.js",
    "manifest.js",
    "metadata.js",
    "bare-fields.js",
    "columns.js",
    "short-forms.js",
    "keywords.js",
    "strict.js",
    "load.js",
    "conversions.js",
    "shortcuts.js",
    "changes.js",
    "json-checks.js",
    "standard-checks.js",
    "states.js",
    "unchanged.js",
    "older.js",
    "bodies.js",
    "calls.js",
    "cron.js",
    "sends.js",
    "made.js",
    "effects.js",
    "random.js",
    "reads.js",
    "prepared.js",
    "rows.js",
    "unique.js",
    "weight.js",
    "runner.js",
    "inboxes.js",
    "transactions.js",
    "ahead.js",
    "main.js"
);
