use super::*;

fn enabled() -> TracingSettings {
    TracingSettings {
        enabled: true,
        ..TracingSettings::default()
    }
}

/// `variables` are `NAME=value` without the prefix `OTEL_`.
fn parse(settings: &TracingSettings, variables: &[&str]) -> OtelVariables {
    let variables = variables.iter().map(|it| it.split_once('=').unwrap());
    let variables = variables.map(|(name, value)| (format!("OTEL_{name}"), value.to_owned()));
    OtelVariables::parse(settings, variables)
}

fn export(variables: &[&str]) -> Export {
    let parsed = parse(&enabled(), variables);
    assert_eq!(parsed.warnings, [""; 0]);
    parsed.export.unwrap()
}

#[test]
fn only_true_and_none_turn_the_export_off() {
    for (variable, is_on, warnings) in [
        ("SDK_DISABLED=true", false, 0),
        ("SDK_DISABLED=TRUE", false, 0),
        ("SDK_DISABLED=False", true, 0),
        ("SDK_DISABLED=", true, 0),
        ("SDK_DISABLED=1", true, 1),
        ("TRACES_EXPORTER=None", false, 0),
        ("TRACES_EXPORTER=otlp", true, 0),
        ("TRACES_EXPORTER=otlp,console", true, 1),
    ] {
        let parsed = parse(&enabled(), &[variable]);
        let found = (parsed.export.is_some(), parsed.warnings.len());
        assert_eq!(found, (is_on, warnings), "{variable}");
    }
}

#[test]
fn what_is_unsupported_or_invalid_is_named_and_changes_nothing() {
    let defaults = format!("{:?}", export(&[]));
    for variable in [
        "EXPORTER_OTLP_PROTOCOL=grpc",
        "EXPORTER_OTLP_TRACES_COMPRESSION=gzip",
        "EXPORTER_OTLP_CLIENT_KEY=/secret",
        "EXPORTER_OTLP_CERTIFICATE=/no/secret",
        "EXPORTER_OTLP_HEADERS=Authorization: secret",
        "EXPORTER_OTLP_TIMEOUT=10s",
        "PROPAGATORS=b3",
        "METRICS_EXPORTER=otlp",
        "TRACES_SAMPLER=xray",
        "TRACES_SAMPLER_ARG=0.5",
        "BSP_MAX_QUEUE_SIZE=0",
        "BSP_SCHEDULE_DELAY=-1",
        "BSP_EXPORT_TIMEOUT=1",
        "RESOURCE_ATTRIBUTES=secret",
        "CONFIG_FILE=/secret",
    ] {
        let parsed = parse(&enabled(), &[variable]);
        let name = variable.split('=').next().unwrap();
        let [warning] = parsed.warnings.as_slice() else {
            panic!("{variable}: {:?}", parsed.warnings);
        };
        assert!(warning.contains(&format!("OTEL_{name} is ignored")));
        assert!(!warning.contains("secret"), "{warning}");
        assert_eq!(format!("{:?}", parsed.export.unwrap()), defaults);
    }
}

#[test]
fn a_setting_that_overrides_a_variable_says_so() {
    let variables = [
        "EXPORTER_OTLP_ENDPOINT=http://a",
        "SERVICE_NAME=a",
        "TRACES_SAMPLER=always_off",
    ];
    export(&variables);
    let settings = TracingSettings {
        endpoint: "http://b".to_owned(),
        service_name: "b".to_owned(),
        sample_one_in: 4,
        ..enabled()
    };
    assert_eq!(parse(&settings, &variables).warnings.len(), 3);

    let off = parse(&TracingSettings::default(), &variables);
    assert!(off.export.is_none());
    assert!(off.warnings.concat().contains("`tracing.enabled` is false"));
    assert_eq!(parse(&TracingSettings::default(), &[]).warnings, [""; 0]);
}

#[test]
fn samplers_are_named_in_any_case() {
    let sampler = |variables: &[&str]| format!("{:?}", export(variables).sampler);
    assert_eq!(sampler(&[]), "ParentBased(AlwaysOn)");
    assert_eq!(sampler(&["TRACES_SAMPLER=ALWAYS_OFF"]), "AlwaysOff");
    let ratio = [
        "TRACES_SAMPLER=parentbased_traceidratio",
        "TRACES_SAMPLER_ARG=0.25",
    ];
    assert_eq!(sampler(&ratio), "ParentBased(TraceIdRatioBased(0.25))");
    let percent = parse(&enabled(), &[ratio[0], "TRACES_SAMPLER_ARG=25"]);
    assert!(percent.warnings.concat().contains("from 0 to 1"));
}

#[test]
fn the_variable_for_traces_wins_unless_it_is_empty() {
    let export = export(&[
        "EXPORTER_OTLP_TIMEOUT=7",
        "EXPORTER_OTLP_TRACES_TIMEOUT=0",
        "EXPORTER_OTLP_HEADERS=a=b%20c==, d = e",
        "EXPORTER_OTLP_TRACES_HEADERS=",
    ]);
    assert!(export.timeout > Duration::from_secs(86_400));
    assert_eq!(export.headers["a"], "b c==");
    assert_eq!(export.headers["d"], "e");
}
