//! Importing Phalanx must not make a program's own trait impls overlap.
//!
//! Downstream crates cannot resolve the target type of `impl From<T> for <C as Trait>::Type`. Their blanket `From`
//! impls then fail with E0119, even if `T` is private. Write impls for concrete types.

use std::error::Error;

use phalanx::settings::{Settings, SettingsError};

/// The usual error type of an axum handler.
struct AppError(Box<dyn Error>);

impl<E: Error + 'static> From<E> for AppError {
    fn from(error: E) -> Self {
        Self(Box::new(error))
    }
}

#[test]
fn a_program_converts_any_error_into_its_own() {
    let validate = |settings: Settings| -> Result<(), AppError> { Ok(settings.validate()?) };
    let mut settings = Settings::default();
    settings.cluster.shards = 5000;

    let AppError(error) = validate(settings).unwrap_err();

    assert!(error.is::<SettingsError>(), "{error}");
}
