//! Uses two test-only keys: `actors.test_limit` in a section of `Settings`, and
//! `test_section.test_limit` in a new section.

use super::*;
use crate::settings::schema::collect_values;
use crate::settings::{LoadedSettings, Origin, SettingsError};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Section {
    pub test_limit: u32,
}

impl Default for Section {
    fn default() -> Self {
        Self { test_limit: 8 }
    }
}

fn with_file<T>(text: &str, read: impl FnOnce(Option<&std::path::Path>) -> T) -> T {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    read(Some(file.path()))
}

fn load(text: &str, variables: &[(&str, &str)]) -> Result<LoadedSettings, SettingsError> {
    let variables = variables
        .iter()
        .map(|(name, value)| (name.into(), value.into()));
    with_file(text, |file| LoadedSettings::load_with(file, variables))
}

#[test]
fn no_key_belongs_to_both() {
    let keys = |values: Dict| {
        let mut keys = Vec::new();
        collect_values(&values, "", &mut |key, _| keys.push(key));
        keys
    };
    let released = keys(to_dict(&Settings::default()).unwrap());

    for key in keys(to_dict(&ExtraSettings::default()).unwrap()) {
        assert!(!released.contains(&key), "{key}");
    }
}

#[test]
fn extra_keys_are_loaded_and_reported_like_released_ones() {
    let text = "[actors]\ntest_limit = 3\nmax_resident = 99\n[test_section]\ntest_limit = 4\n";
    let variable = "PHALANX__TEST_SECTION__TEST_LIMIT";

    let loaded = load(text, &[(variable, "5")]).unwrap();

    assert_eq!(loaded.settings.actors.max_resident, 99);
    assert_eq!(loaded.extra.actors.test_limit, 3);
    assert_eq!(loaded.extra.test_section.test_limit, 5);
    let mut entries = loaded.entries();
    entries.retain(|entry| entry.key.ends_with(".test_limit"));
    let values: Vec<String> = entries.iter().map(|entry| entry.toml()).collect();
    assert_eq!(values, ["3", "5"]);
    assert!(matches!(entries[0].origin, Origin::File { line: 2, .. }));
    let variable = variable.to_owned();
    assert_eq!(entries[1].origin, Origin::Environment { variable });
    assert_eq!(load("", &[]).unwrap().extra, ExtraSettings::default());
}

#[test]
fn mistakes_in_extra_keys_are_named() {
    for (text, expected) in [
        ("[actors]\ntest_limt = 3", "`actors.test_limit`"),
        ("[test_section]\nlimit = 3", "`test_section.test_limit`"),
        ("[actors]\ntest_limit = \"x\"", "a whole number from 1 to 9"),
        ("[actors]\ntest_limit = 10", "= 10 must be from 1 to 9"),
    ] {
        let error = load(text, &[]).unwrap_err();

        assert_eq!(error.problems().len(), 1, "{error}");
        let message = error.to_string();
        assert!(message.contains(expected), "{message}");
        assert!(message.contains(":2"), "{message}");
    }
}

#[test]
fn the_released_loader_refuses_a_value_that_its_caller_would_drop() {
    let load = |text| with_file(text, |file| Settings::load_with(file, []));

    load("[actors]\ntest_limit = 8").unwrap();
    let error = load("[actors]\ntest_limit = 3").unwrap_err();

    assert_eq!(error.problems()[0].key, "actors.test_limit");
    assert!(
        error.to_string().contains("LoadedSettings::load"),
        "{error}"
    );
}

const SOURCE: &str = "[sources.s]\nkind = 'nats'\nservers = ['localhost:4222']\ninbox = 'i'\n";

#[cfg(feature = "nats")]
#[test]
fn a_source_is_loaded_with_its_defaults() {
    let text = format!("{SOURCE}stream = 'S'\nsubjects = ['a.*.c', 'b.>', '>']\ntimeout_ms = 200");

    let loaded = load(&text, &[]).unwrap();

    let source = &loaded.extra.sources["s"];
    assert_eq!(source.start, crate::settings::SourceStart::Earliest);
    assert_eq!(source.retry_for().as_secs(), 60);
    assert_eq!(source.as_sink().timeout_ms, Some(200));
}

#[test]
fn mistakes_in_a_source_are_named() {
    for (line, expected) in [
        ("", "`sources.s.stream` must be set for a nats source"),
        ("stream = 'a.b'", "`sources.s.stream` must be a stream's"),
        ("topic = 't'", "`sources.s.topic` does not apply"),
        ("subject = 'a'", "`sources.s.subjects`"),
        ("subjects = ['a.>.b']", "`sources.s.subjects` must be"),
        ("start = 'now'", "earliest or latest"),
        ("retry_for_s = 604801", "from 0 to 604800"),
        ("username = 'u'", "`sources.s.password_file` and"),
    ] {
        let error = load(&format!("{SOURCE}{line}"), &[]).unwrap_err();

        assert!(error.to_string().contains(expected), "{error}");
    }
}
