//! Checks an aggregate's events against a file of their released shapes.

use std::path::Path;
use std::{fs, io};

use crate::api::aggregate::Aggregate;
use crate::format::catalog::{Rollback, TypeShapes};
use crate::runtime::shapes::{ShapeError, declare};
use crate::text::as_utf8;

#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file cannot be read: {0}")]
    Json(#[from] serde_json::Error),
    #[error(
        "{0}. If the recorded shape was never deployed, revert the shapes file to its earlier version instead"
    )]
    Shapes(ShapeError),
    #[error(
        "the file lacks the current event shapes; to update it, run the test without the environment variable `CI`, \
         and commit the file"
    )]
    Outdated,
}

/// Asserts that `A` can read every event shape (fields and types) recorded in the file at `path`. A node makes the
/// same check at startup. New shapes are added to the file, which is created if needed; commit it.
///
/// # Panics
/// When `A` would misread a recorded shape; the message names the field and the remedy. If the environment variable
/// `CI` is set, the file is never written, and a shape that is missing from it causes a panic too.
#[track_caller]
#[expect(clippy::panic, reason = "a test kit reports by panicking")]
pub fn shapes<A: Aggregate>(path: impl AsRef<Path>) {
    super::registered::<A>();
    let path = path.as_ref();
    let may_write = std::env::var_os("CI").is_none_or(|value| value.is_empty());
    if let Err(error) = check::<A>(path, may_write) {
        panic!("{}: {error}", path.display());
    }
}

fn check<A: Aggregate>(path: &Path, may_write: bool) -> Result<(), Failed> {
    let recorded: TypeShapes = match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&as_utf8(&bytes))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => TypeShapes::default(),
        Err(error) => return Err(error.into()),
    };
    let admitted = recorded.clone().admit(&declare::<A>(), Rollback::Refused);
    let admitted = admitted.map_err(|found| Failed::Shapes(ShapeError::Conflicts(found)))?;
    if admitted.events == recorded.events {
        return Ok(());
    }
    if !may_write {
        // Ignore the fields' default values, because files written by release 0.3.0 do not record them.
        let has_shapes = admitted.without_defaults() == recorded.without_defaults();
        return has_shapes.then_some(()).ok_or(Failed::Outdated);
    }
    fs::create_dir_all(path.with_file_name("."))?;
    Ok(fs::write(path, admitted.events_as_json()?)?)
}
