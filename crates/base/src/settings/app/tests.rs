use std::net::SocketAddr;

use serde::Deserialize;

use crate::settings::{LoadedSettings, Settings, SettingsError};

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Shop {
    secret: String,
    tax: f64,
    #[serde(default)]
    open: bool,
    #[serde(default)]
    countries: Vec<String>,
    mail: Option<Mail>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Mail {
    server: SocketAddr,
    retries: Option<u8>,
}

const FILE: &str =
    "[app]\nsecret = \"hunter2\"\ntax = 0.07\n[app.mail]\nserver = \"127.0.0.1:25\"\n";

fn load(text: &str, variables: &[(&str, &str)]) -> Result<LoadedSettings, SettingsError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let variables = variables
        .iter()
        .map(|(key, value)| (format!("PHALANX__APP__{key}").into(), value.into()));
    Settings::load_with(Some(file.path()), variables)
}

#[test]
fn variables_override_the_file_and_take_the_type_of_their_field() {
    for countries in ["de, fr", r#"["de", "fr"]"#, "[de,fr]"] {
        let variables = [
            ("SECRET", "12345\r"),
            ("TAX", "0.19"),
            ("OPEN", "\"true\""),
            ("COUNTRIES", countries),
            ("MAIL__RETRIES", "3"),
        ];

        let shop: Shop = load(FILE, &variables).unwrap().settings.app.get().unwrap();

        let mail = Mail {
            server: ([127, 0, 0, 1], 25).into(),
            retries: Some(3),
        };
        let expected = Shop {
            secret: "12345".to_owned(),
            tax: 0.19,
            open: true,
            countries: vec!["de".to_owned(), "fr".to_owned()],
            mail: Some(mail),
        };
        assert_eq!(shop, expected);
    }
}

#[test]
fn an_empty_variable_is_no_secret() {
    let loaded = load("[app]\ntax = 0.1", &[("SECRET", " ")]).unwrap();

    let message = loaded.settings.app.get::<Shop>().unwrap_err().to_string();

    let expected = "`app.secret` is missing; set it in the file, or set PHALANX__APP__SECRET";
    assert_eq!(message, expected);
}

#[test]
fn errors_name_the_key_and_not_the_value() {
    for (variable, value, expected) in [
        ("TAX", "hunter3", "`app.tax` must be f64"),
        ("MAIL__RETRIES", "31337", "`app.mail.retries` must be u8"),
        ("MAIL__SERVER", "hunter3", "`app.mail.server` is invalid"),
        ("SECERT", "hunter3", "`app.secert` is unknown"),
    ] {
        let loaded = load(FILE, &[(variable, value)]).unwrap();

        let message = loaded.settings.app.get::<Shop>().unwrap_err().to_string();

        assert!(message.starts_with(expected), "{message}");
        assert!(!message.contains(value), "{message}");
    }
}

#[test]
fn reports_have_the_keys_and_not_the_values() {
    let loaded = load(FILE, &[("TOKEN", "hunter3")]).unwrap();

    let shown = format!("{loaded:?} {:?}", loaded.entries());

    assert!(!shown.contains("hunter"), "{shown}");
    let keys: Vec<&String> = loaded.app_origins().keys().collect();
    assert_eq!(
        keys,
        ["app.mail.server", "app.secret", "app.tax", "app.token"]
    );
}

#[test]
fn a_section_that_is_malformed_is_refused() {
    let error = load("app = \"hunter2\"", &[]).unwrap_err().to_string();
    assert!(error.contains("a section"), "{error}");
    assert!(!error.contains("hunter2"), "{error}");
}
