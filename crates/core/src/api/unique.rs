//! Values that at most one aggregate of a type may have, such as an e-mail address.

use std::borrow::Cow;
use std::fmt;

use super::request::Answer;

/// The rejection code used when another aggregate already has a unique value. The rejection's `unique` field names the
/// function that returned the value.
#[doc(hidden)]
pub const VALUE_TAKEN: &str = "value-taken";

/// The maximum number of values that one function may return for a state.
pub const MAX_VALUES: usize = 16;

/// A state's unique values, each paired with its function's name.
#[doc(hidden)]
pub type Values = Vec<(Cow<'static, str>, String)>;

/// A pure function from a state and its aggregate's id to unique values. See
/// [`Aggregate::UNIQUE`](super::aggregate::Aggregate::UNIQUE).
///
/// Values are compared byte for byte, so the function should normalize them, for example to lower case.
pub struct Unique<S> {
    #[doc(hidden)]
    pub name: &'static str,
    function: Function<S>,
}

enum Function<S> {
    One(fn(&S, &str) -> Option<String>),
    Many(fn(&S, &str) -> Vec<String>),
}

impl<S> Unique<S> {
    /// Declares at most one unique value per state.
    #[must_use]
    pub const fn one(name: &'static str, value: fn(&S, &str) -> Option<String>) -> Self {
        Self {
            name,
            function: Function::One(value),
        }
    }

    /// Declares up to [`MAX_VALUES`] unique values per state. A command that exceeds this fails.
    #[must_use]
    pub const fn many(name: &'static str, values: fn(&S, &str) -> Vec<String>) -> Self {
        Self {
            name,
            function: Function::Many(values),
        }
    }
}

impl<S> fmt::Debug for Unique<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Unique").field(&self.name).finish()
    }
}

#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("the unique function `{name}` returned {count} values, but the limit is {MAX_VALUES}")]
pub struct TooManyValues {
    name: &'static str,
    count: usize,
}

/// Runs all functions on the state of an aggregate that exists.
#[doc(hidden)]
pub fn values_of<S>(all: &[Unique<S>], state: &S, id: &str) -> Result<Values, TooManyValues> {
    let mut values = Values::new();
    for unique in all {
        let name = unique.name;
        let named = |value| (Cow::Borrowed(name), value);
        match unique.function {
            Function::One(function) => values.extend(function(state, id).map(named)),
            Function::Many(function) => match function(state, id) {
                list if list.len() > MAX_VALUES => {
                    return Err(TooManyValues {
                        name,
                        count: list.len(),
                    });
                }
                list => values.extend(list.into_iter().map(named)),
            },
        }
    }
    Ok(values)
}

/// The rejection for a taken value of the unique function `name`. It reveals neither the value nor its holder, which
/// may belong to another tenant.
#[doc(hidden)]
pub fn value_taken(name: &str) -> Answer {
    Answer::Rejected {
        code: VALUE_TAKEN.to_owned(),
        detail: format!("this value of `{name}` is taken"),
        fields: [("unique".to_owned(), name.into())].into_iter().collect(),
    }
}
