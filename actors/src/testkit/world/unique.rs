//! Keeps the values of [`Aggregate::UNIQUE`] unique in a [`World`].

use std::borrow::Cow;

use super::{Instances, World};
use crate::api::aggregate::Aggregate;
use crate::api::unique::{Values, values_of};
use crate::testkit::Given;

/// A `UNIQUE` function's name, and one of its values.
pub(super) type NamedValue = (Cow<'static, str>, String);

/// Why [`World::try_send`] stored nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError<R> {
    /// The command's own rejection.
    #[error("{0}")]
    Rejected(R),
    /// Another aggregate already holds the value. Contains the unique function's name.
    #[error("this value of `{0}` is taken")]
    ValueTaken(String),
}

impl World {
    /// The id of the aggregate that has `value`, exactly as the [unique](Aggregate::UNIQUE) function `name` returns it.
    ///
    /// # Panics
    /// When the type was not added, or has no such function.
    #[must_use]
    #[track_caller]
    pub fn holder<A: Aggregate>(&self, name: &str, value: &str) -> Option<String> {
        let Some(function) = A::UNIQUE.iter().find(|it| it.name == name) else {
            panic!("`{}` has no unique function `{name}`", A::TYPE);
        };
        let value = (Cow::Borrowed(function.name), value.to_owned());
        self.instances::<A>().holder_of(&value).map(str::to_owned)
    }
}

impl<A: Aggregate> Given<A> {
    /// Returns the aggregate's unique values, sorted by function name, which is the order in which a node claims them.
    #[track_caller]
    pub(in crate::testkit) fn unique_values(&self) -> Values {
        if self.sequence_number == 0 {
            return Values::new();
        }
        let mut values = match values_of(A::UNIQUE, &self.state, &self.aggregate_id) {
            Ok(values) => values,
            Err(error) => panic!("{}/{}: {error}", A::TYPE, self.aggregate_id),
        };
        values.sort();
        values
    }
}

impl<A: Aggregate> Instances<A> {
    pub(super) fn holder_of(&self, value: &NamedValue) -> Option<&str> {
        let mut all = self.by_id.iter();
        let (id, _) = all.find(|(_, it)| it.given.unique_values().contains(value))?;
        Some(id.as_str())
    }
}
