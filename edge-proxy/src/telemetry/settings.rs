//! Tracing settings, from the edge's options and the standard OpenTelemetry environment variables.
//!
//! The SDK can read most of these variables too, but it ignores invalid values.

use std::path::{Path, PathBuf};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::Sampler;
use percent_encoding::percent_decode_str;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};
use writ_model::Secret;

/// The default timeout of one export.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The upper limit of the export timeout.
const EXPORT_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The default time that finished spans wait to be batched.
const EXPORT_DELAY: Duration = Duration::from_secs(5);
/// The upper limit of the batching delay.
const EXPORT_DELAY_MAX: Duration = Duration::from_secs(60);
/// The timeout for connecting to the collector.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The usual locations of the system's CA bundle.
const SYSTEM_CA_BUNDLE_PATHS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
/// The default `service.name`.
const SERVICE_NAME: &str = "writ-edge";

/// Settings for recording and exporting spans.
#[derive(Debug, Clone)]
pub struct TracingSettings {
    /// `http://host:port` or `https://host:port` of the collector.
    pub endpoint: String,
    /// A PEM file of CAs that verify the collector's certificate. `None` means the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// The headers sent with each export.
    pub headers: Vec<(String, Secret<String>)>,
    /// The timeout of one export.
    pub timeout: Duration,
    /// The time that finished spans wait to be batched.
    pub delay: Duration,
    /// The trace sampler.
    pub sampler: Sampler,
    /// Resource attributes, which override the process's defaults. The last value of a key applies.
    pub resource: Vec<(String, String)>,
    /// If true, spans include the principal and the client address.
    pub include_identities: bool,
}

/// The reason why the tracing settings are invalid. It never contains the value of a header.
#[derive(Debug, thiserror::Error)]
pub enum TracingSettingsError {
    /// A setting has a value that is not supported.
    #[error("invalid value {value:?} for {name}; use {expected}")]
    InvalidValue {
        /// The name of the setting.
        name: String,
        /// The value that was given.
        value: String,
        /// A description of the valid values.
        expected: String,
    },
    /// This variable is not a list of names and values.
    #[error("{0} is not a valid list; use name=value,name=value")]
    InvalidList(String),
    /// The header with this name is not valid gRPC metadata.
    #[error("OTEL_EXPORTER_OTLP_HEADERS: invalid header {0:?}; use name=value,…")]
    InvalidHeader(String),
    /// There are no CA certificates to verify this endpoint.
    #[error(
        "no CA certificates found to verify {0}: set OTEL_EXPORTER_OTLP_CERTIFICATE to a PEM file"
    )]
    NoCaFile(String),
    /// The file of CA certificates cannot be read.
    #[error("{}: {error}", .path.display())]
    UnreadableCaFile {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The TLS library rejected the CA certificates.
    #[error("invalid CA certificates for {url}: {error}")]
    RejectedCa {
        /// The collector's URL.
        url: String,
        /// The cause.
        error: tonic::transport::Error,
    },
}

impl TracingSettings {
    /// Returns settings that sample every trace and export to `endpoint`.
    #[must_use]
    pub fn new(endpoint: String) -> Self {
        Self {
            endpoint,
            ca_file: None,
            headers: Vec::new(),
            timeout: EXPORT_TIMEOUT,
            delay: EXPORT_DELAY,
            sampler: Sampler::ParentBased(Box::new(Sampler::AlwaysOn)),
            resource: Vec::new(),
            include_identities: true,
        }
    }

    /// Reads the settings from the edge's options and the environment. `variable` looks up an
    /// environment variable. Returns `None` if tracing is disabled. The error names the invalid
    /// setting.
    pub fn from_env(
        endpoint: Option<String>,
        include_identities: bool,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, TracingSettingsError> {
        // A blank variable counts as unset. An OTLP variable for traces overrides the general one.
        let env = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let otlp_env = |suffix: &str| {
            let for_traces = env(&format!("OTEL_EXPORTER_OTLP_TRACES_{suffix}"));
            for_traces.or_else(|| env(&format!("OTEL_EXPORTER_OTLP_{suffix}")))
        };

        let Some(endpoint) = endpoint.or_else(|| otlp_env("ENDPOINT")) else { return Ok(None) };
        if Self::is_turned_off(env)? {
            return Ok(None);
        }
        Self::check_protocol(otlp_env("PROTOCOL").as_deref())?;

        let resource = Self::read_resource_attributes(env)?;
        let headers = match otlp_env("HEADERS") {
            Some(list) => parse_key_values("OTEL_EXPORTER_OTLP_HEADERS", &list)?,
            None => Vec::new(),
        };
        let ca_file = otlp_env("CERTIFICATE").map(PathBuf::from);
        let timeout = parse_milliseconds("OTEL_EXPORTER_OTLP_TIMEOUT", otlp_env("TIMEOUT"))?;
        let delay = parse_milliseconds("OTEL_BSP_SCHEDULE_DELAY", env("OTEL_BSP_SCHEDULE_DELAY"))?;
        let sampler = parse_sampler(env("OTEL_TRACES_SAMPLER"), env("OTEL_TRACES_SAMPLER_ARG"))?;

        let settings = Self {
            ca_file,
            headers: headers.into_iter().map(|(key, value)| (key, Secret::new(value))).collect(),
            timeout: timeout.map_or(EXPORT_TIMEOUT, |timeout| timeout.min(EXPORT_TIMEOUT_MAX)),
            delay: delay.map_or(EXPORT_DELAY, |delay| delay.min(EXPORT_DELAY_MAX)),
            sampler,
            resource,
            include_identities,
            ..Self::new(endpoint)
        };

        // Build the endpoint and the headers once, so that an invalid value is reported now.
        settings.collector_endpoint()?;
        settings.grpc_metadata()?;
        Ok(Some(settings))
    }

    /// Returns true if a standard variable turns tracing off. Fails on an unsupported exporter.
    fn is_turned_off(env: impl Fn(&str) -> Option<String>) -> Result<bool, TracingSettingsError> {
        if env("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Ok(true);
        }
        match env("OTEL_TRACES_EXPORTER").as_deref() {
            Some("none") => Ok(true),
            None | Some("otlp") => Ok(false),
            Some(other) => Err(invalid_value_error("OTEL_TRACES_EXPORTER", other, "otlp or none")),
        }
    }

    /// Fails if a protocol other than gRPC is requested.
    fn check_protocol(protocol: Option<&str>) -> Result<(), TracingSettingsError> {
        match protocol {
            None | Some("grpc") => Ok(()),
            Some(other) => {
                let expected = "grpc, with the collector's gRPC port (usually 4317)";
                Err(invalid_value_error("OTEL_EXPORTER_OTLP_PROTOCOL", other, expected))
            }
        }
    }

    /// Reads the attributes that describe this process to the collector.
    fn read_resource_attributes(
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<Vec<(String, String)>, TracingSettingsError> {
        let mut attributes = match env("OTEL_RESOURCE_ATTRIBUTES") {
            Some(list) => parse_key_values("OTEL_RESOURCE_ATTRIBUTES", &list)?,
            None => Vec::new(),
        };
        // The last value of a key applies, so the service name overrides the attribute list.
        if let Some(name) = env("OTEL_SERVICE_NAME") {
            attributes.push(("service.name".to_owned(), name));
        }
        Ok(attributes)
    }

    /// Builds the collector's endpoint without connecting to it.
    pub(super) fn collector_endpoint(&self) -> Result<Endpoint, TracingSettingsError> {
        let url = self.endpoint.as_str();
        let next = "http://host:port, or https://host:port";
        let encrypted = match url.split_once("://") {
            Some(("http", _)) => false,
            Some(("https", _)) => true,
            _ => return Err(invalid_value_error("otlp_endpoint", url, next)),
        };
        let endpoint = Endpoint::from_shared(url.to_owned())
            .map_err(|_| invalid_value_error("otlp_endpoint", url, next))?
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(self.timeout);
        if !encrypted {
            return Ok(endpoint);
        }
        let roots = Certificate::from_pem(self.read_ca_certificates()?);
        let tls = ClientTlsConfig::new().ca_certificate(roots);
        endpoint
            .tls_config(tls)
            .map_err(|error| TracingSettingsError::RejectedCa { url: url.to_owned(), error })
    }

    fn read_ca_certificates(&self) -> Result<Vec<u8>, TracingSettingsError> {
        let system = || SYSTEM_CA_BUNDLE_PATHS.iter().map(Path::new).find(|path| path.exists());
        let Some(path) = self.ca_file.as_deref().or_else(system) else {
            return Err(TracingSettingsError::NoCaFile(self.endpoint.clone()));
        };
        std::fs::read(path).map_err(|error| TracingSettingsError::UnreadableCaFile {
            path: path.to_owned(),
            error,
        })
    }

    /// Returns the headers as gRPC metadata.
    pub(super) fn grpc_metadata(
        &self,
    ) -> Result<Vec<(AsciiMetadataKey, AsciiMetadataValue)>, TracingSettingsError> {
        let header = |(key, value): &(String, Secret<String>)| {
            let bad = || TracingSettingsError::InvalidHeader(key.clone());
            let name = AsciiMetadataKey::from_bytes(key.to_ascii_lowercase().as_bytes());
            let value = value.expose().parse::<AsciiMetadataValue>();
            Ok((name.map_err(|_| bad())?, value.map_err(|_| bad())?))
        };
        self.headers.iter().map(header).collect()
    }

    /// Returns the resource attributes that describe this process.
    pub(super) fn resource_attributes(&self, edge: &str, environment: &str) -> Resource {
        let defaults = [
            KeyValue::new("service.name", SERVICE_NAME),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", edge.to_owned()),
            KeyValue::new("deployment.environment.name", environment.to_owned()),
        ];
        let given = self.resource.iter().cloned().map(|(key, value)| KeyValue::new(key, value));
        Resource::builder_empty().with_attributes(defaults).with_attributes(given).build()
    }
}

/// Parses the values of `OTEL_TRACES_SAMPLER` (`name`) and `OTEL_TRACES_SAMPLER_ARG` (`argument`).
fn parse_sampler(
    name: Option<String>,
    argument: Option<String>,
) -> Result<Sampler, TracingSettingsError> {
    let name = name.unwrap_or_else(|| "parentbased_always_on".to_owned());

    // With the prefix, a span follows its parent, and the named sampler decides only for roots.
    let (is_parent_based, root_name) = match name.strip_prefix("parentbased_") {
        Some(root_name) => (true, root_name),
        None => (false, name.as_str()),
    };

    let root = match root_name {
        "always_on" => Sampler::AlwaysOn,
        "always_off" => Sampler::AlwaysOff,
        "traceidratio" => {
            let text = argument.unwrap_or_else(|| "1".to_owned());
            let Ok(ratio @ 0.0..=1.0) = text.parse::<f64>() else {
                let expected = "a number from 0 to 1";
                return Err(invalid_value_error("OTEL_TRACES_SAMPLER_ARG", &text, expected));
            };
            Sampler::TraceIdRatioBased(ratio)
        }
        _ => {
            let expected =
                "always_on, always_off or traceidratio, optionally prefixed with parentbased_";
            return Err(invalid_value_error("OTEL_TRACES_SAMPLER", &name, expected));
        }
    };

    if is_parent_based { Ok(Sampler::ParentBased(Box::new(root))) } else { Ok(root) }
}

fn invalid_value_error(name: &str, value: &str, expected: &str) -> TracingSettingsError {
    TracingSettingsError::InvalidValue {
        name: name.to_owned(),
        value: value.to_owned(),
        expected: expected.to_owned(),
    }
}

fn parse_milliseconds(
    name: &str,
    text: Option<String>,
) -> Result<Option<Duration>, TracingSettingsError> {
    let Some(text) = text else { return Ok(None) };
    let number =
        text.parse().map_err(|_| invalid_value_error(name, &text, "a number of milliseconds"))?;
    Ok(Some(Duration::from_millis(number)))
}

/// Parses a `name=value,…` list with percent-encoded values. Values may be secret, so errors never
/// include them.
fn parse_key_values(
    variable: &str,
    list: &str,
) -> Result<Vec<(String, String)>, TracingSettingsError> {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let name = name.trim();
        (!name.is_empty()).then_some((name.to_owned(), percent_decode(value.trim())?))
    };
    let pairs = list.split(',').filter(|one| !one.trim().is_empty()).map(pair);
    let pairs: Option<Vec<_>> = pairs.collect();
    pairs.ok_or_else(|| TracingSettingsError::InvalidList(variable.to_owned()))
}

/// Decodes `text`. Returns `None` if an escape is malformed, or the result is not UTF-8.
fn percent_decode(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    // The library keeps a malformed escape. Each valid one shortens the text by two bytes.
    let is_well_formed = decoded.len() + 2 * text.matches('%').count() == text.len();
    is_well_formed.then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use opentelemetry::{Key, TraceId, Value};
    use writ_enforcement::trace_context::TraceContext;

    use super::*;
    use crate::telemetry::is_sampled;

    fn read(
        option: Option<&str>,
        variables: &[(&str, &str)],
    ) -> Result<Option<TracingSettings>, String> {
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        TracingSettings::from_env(option.map(str::to_owned), true, variable)
            .map_err(|error| error.to_string())
    }

    const AT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317");

    #[test]
    fn without_an_endpoint_no_spans_are_made() {
        assert!(read(None, &[]).expect("fine").is_none());
        assert!(read(None, &[("OTEL_SERVICE_NAME", "x")]).expect("fine").is_none());
        assert!(read(None, &[AT, ("OTEL_SDK_DISABLED", "true")]).expect("fine").is_none());
        assert!(read(None, &[AT, ("OTEL_TRACES_EXPORTER", "none")]).expect("fine").is_none());
        assert!(read(None, &[AT]).expect("fine").is_some(), "control");
    }

    #[test]
    fn endpoint_precedence_is_option_then_traces_variable_then_generic() {
        let endpoint = |found: Result<Option<TracingSettings>, String>| {
            found.expect("understood").expect("on").endpoint
        };
        let nearer = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://traces:4317");
        assert_eq!(endpoint(read(None, &[AT])), AT.1);
        assert_eq!(endpoint(read(None, &[AT, nearer])), nearer.1);
        assert_eq!(endpoint(read(Some("http://own:1"), &[AT, nearer])), "http://own:1");
    }

    #[test]
    fn otel_environment_variables_are_parsed() {
        let found = read(
            None,
            &[
                AT,
                ("OTEL_SERVICE_NAME", "edge-7"),
                ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other, team=data%20base"),
                ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=s%3Dcret,X-Tenant=a"),
                ("OTEL_EXPORTER_OTLP_TIMEOUT", "1500"),
                ("OTEL_BSP_SCHEDULE_DELAY", "99999999"),
                ("OTEL_TRACES_SAMPLER", "traceidratio"),
                ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
            ],
        );
        let found = found.expect("understood").expect("on");
        let resource = found.resource_attributes("edge-1", "prod");
        for (key, value) in [
            ("service.name", "edge-7"),
            ("team", "data base"),
            ("service.instance.id", "edge-1"),
            ("deployment.environment.name", "prod"),
        ] {
            assert_eq!(resource.get(&Key::new(key)), Some(Value::from(value)));
        }
        let metadata = found.grpc_metadata().expect("headers");
        assert_eq!(metadata[0].0.as_str(), "api-key");
        assert_eq!(metadata[0].1.to_str().ok(), Some("s=cret"));
        assert_eq!(metadata[1].0.as_str(), "x-tenant");
        assert_eq!((found.timeout.as_millis(), found.delay), (1_500, EXPORT_DELAY_MAX));
        assert!(matches!(found.sampler, Sampler::TraceIdRatioBased(0.25)));
        assert!(!format!("{found:?}").contains("s=cret"), "headers are secret");
    }

    #[test]
    fn invalid_otel_settings_fail_with_the_expected_format() {
        for (wrong, next) in [
            (("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"), "grpc"),
            (("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "collector:4317"), "http://host:port"),
            (("OTEL_TRACES_EXPORTER", "zipkin"), "otlp or none"),
            (("OTEL_TRACES_SAMPLER", "jaeger_remote"), "traceidratio"),
            (("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"), "milliseconds"),
            (("OTEL_EXPORTER_OTLP_HEADERS", "hunter2"), "name=value"),
            (("OTEL_EXPORTER_OTLP_HEADERS", "a=%hunter2"), "name=value"),
            (("OTEL_EXPORTER_OTLP_HEADERS", "b c=hunter2"), "name=value"),
        ] {
            let problem = read(None, &[AT, wrong]).expect_err(wrong.0);
            assert!(problem.contains(next), "{problem}");
            assert!(!problem.contains("hunter2"), "{problem}");
        }
        let share = [AT, ("OTEL_TRACES_SAMPLER", "traceidratio"), ("OTEL_TRACES_SAMPLER_ARG", "2")];
        assert!(read(None, &share).expect_err("too much").contains("from 0 to 1"));
        let ca = [("OTEL_EXPORTER_OTLP_CERTIFICATE", "/nowhere/ca.pem")];
        let problem = read(Some("https://collector:4317"), &ca).expect_err("no such file");
        assert!(problem.contains("/nowhere/ca.pem"), "{problem}");
    }

    #[test]
    fn sampler_applies_its_ratio_or_follows_the_parents_flag() {
        let sampler = |name: &str, ratio: &str| {
            parse_sampler(Some(name.to_owned()), Some(ratio.to_owned())).expect("a sampler")
        };
        let trace = |last: u64| TraceId::from(0x1234_u128 << 64 | u128::from(last));

        let half = sampler("parentbased_traceidratio", "0.5");
        assert!(is_sampled(&half, trace(0x7fff_ffff_ffff_0000), None));
        assert!(!is_sampled(&half, trace(0x8000_0000_0000_0002), None));
        for sampled in [true, false] {
            let parent = TraceContext { trace_id: trace(1).to_bytes(), span_id: [1; 8], sampled };
            assert_eq!(is_sampled(&half, trace(u64::MAX), Some(&parent)), sampled);
            let own = sampler("traceidratio", "0.5");
            assert!(is_sampled(&own, trace(1), Some(&parent)), "the client has no say");
        }

        assert!(is_sampled(&sampler("parentbased_traceidratio", "1"), trace(u64::MAX), None));
        assert!(!is_sampled(&sampler("parentbased_traceidratio", "0"), trace(0), None));
    }
}
