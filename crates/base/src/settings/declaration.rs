//! How a setting is declared: [`section!`] defines a section's struct, and describes its keys to the rest of this module.
//!
//! The known keys, their variables and ranges, the resolution of paths and `config/node.toml` all derive from that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use figment::value::Value;

/// What a key holds.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Type {
    Flag,
    Number,
    Text,
    /// A text that may hold a password, and is never shown.
    Secret,
    Path,
    /// Single values, or `[[blocks]]` if the items are sections.
    List(&'static Type),
    /// Values or sections under names that the user chooses.
    Named(&'static Type),
    Section(Section),
    /// `[app]`, whose keys only the application knows.
    App,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Section {
    /// In the order of their declaration.
    pub(crate) keys: &'static [Key],
    /// Serializes the section's defaults.
    pub(crate) defaults: fn() -> Option<Value>,
}

/// One key of a section. Its methods are what `#[key(...)]` accepts.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) name: &'static str,
    /// The lines of its doc comment.
    pub(crate) description: &'static [&'static str],
    pub(crate) holds: Type,
    pub(crate) range: Option<RangeInclusive<i64>>,
    pub(crate) fallback: Option<i64>,
    pub(crate) is_required: bool,
}

impl Key {
    /// The allowed values. Every number has a range.
    pub(crate) const fn range(mut self, range: RangeInclusive<i64>) -> Self {
        self.range = Some(range);
        self
    }

    /// The number that applies while an `Option` is `None`.
    pub(crate) const fn fallback(mut self, number: i64) -> Self {
        self.fallback = Some(number);
        self
    }

    /// Every `[[block]]` must have this key.
    pub(crate) const fn required(mut self) -> Self {
        self.is_required = true;
        self
    }
}

/// Gets the dotted key and the value of a path.
pub(crate) type PathVisitor<'a> = &'a mut dyn FnMut(&str, &mut PathBuf);

/// The Rust type of a setting. One that is written as a text, such as an enum, needs only an empty `impl`.
pub(crate) trait Setting {
    const TYPE: Type = Type::Text;

    /// Calls `visit` with each path in this value, which is that of `key`.
    fn visit_paths(&mut self, _key: &str, _visit: PathVisitor<'_>) {}
}

impl Setting for String {}

impl Setting for SocketAddr {}

impl Setting for bool {
    const TYPE: Type = Type::Flag;
}

macro_rules! numbers {
    ($($number:ty),+) => {
        $(impl Setting for $number {
            const TYPE: Type = Type::Number;
        })+
    };
}

numbers!(u32, u64, usize, i32, i64);

impl Setting for PathBuf {
    const TYPE: Type = Type::Path;

    fn visit_paths(&mut self, key: &str, visit: PathVisitor<'_>) {
        visit(key, self);
    }
}

impl<T: Setting> Setting for Option<T> {
    const TYPE: Type = T::TYPE;

    fn visit_paths(&mut self, key: &str, visit: PathVisitor<'_>) {
        if let Some(value) = self {
            value.visit_paths(key, visit);
        }
    }
}

impl<T: Setting> Setting for Vec<T> {
    const TYPE: Type = Type::List(&T::TYPE);

    fn visit_paths(&mut self, key: &str, visit: PathVisitor<'_>) {
        for (index, item) in self.iter_mut().enumerate() {
            match T::TYPE {
                Type::Section(_) => item.visit_paths(&format!("{key}[{index}]"), visit),
                _ => item.visit_paths(key, visit),
            }
        }
    }
}

impl Setting for BTreeSet<String> {
    const TYPE: Type = Type::List(&Type::Text);
}

impl<T: Setting> Setting for BTreeMap<String, T> {
    const TYPE: Type = Type::Named(&T::TYPE);

    fn visit_paths(&mut self, key: &str, visit: PathVisitor<'_>) {
        for (name, value) in self {
            value.visit_paths(&join(key, name), visit);
        }
    }
}

/// Joins a section's path and a name into a dotted key. `section` is empty for the top level.
pub(crate) fn join(section: &str, name: &str) -> String {
    if section.is_empty() {
        name.to_owned()
    } else {
        format!("{section}.{name}")
    }
}

/// Declares a section as a struct with one field per key. A field has, in this order:
///
/// - a doc comment, which is the user's description;
/// - optionally `#[key(...)]` with methods of [`Key`], as in `#[key(range = 1..=64)]`;
/// - optionally `#[serde(...)]`;
/// - its name and type, and `= value` unless the default is that of the type.
macro_rules! section {
    (
        $(#[$attribute:meta])*
        pub struct $section:ident {
            $(
                $(#[doc = $line:literal])+
                $(#[key($($fact:ident $(= $value:expr)?),+)])?
                $(#[serde($($serde:tt)+)])?
                pub $name:ident: $type:ty $(= $default:expr)?,
            )+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $section {
            $(
                $(#[doc = $line])+
                $(#[doc = concat!("\n Default: `", stringify!($default), "`.")])?
                $(#[doc = concat!("\n Declared with `", stringify!($($fact $(= $value)?),+), "`.")])?
                $(#[serde($($serde)+)])?
                pub $name: $type,
            )+
        }

        impl Default for $section {
            fn default() -> Self {
                Self {
                    $($name: section!(@default $($default)?),)+
                }
            }
        }

        const _: () = {
            use $crate::settings::declaration::{Key, PathVisitor, Section, Setting, Type, join};

            impl Setting for $section {
                const TYPE: Type = Type::Section(Section {
                    keys: &[$(
                        Key {
                            name: stringify!($name),
                            description: &[$($line),+],
                            holds: <$type>::TYPE,
                            range: None,
                            fallback: None,
                            is_required: false,
                        }
                        $($(.$fact($($value)?))+)?,
                    )+],
                    defaults: || figment::value::Value::serialize(Self::default()).ok(),
                });

                fn visit_paths(&mut self, key: &str, visit: PathVisitor<'_>) {
                    $(self.$name.visit_paths(&join(key, stringify!($name)), visit);)+
                }
            }
        };
    };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}

pub(crate) use section;
