//! Reads a plane's configuration from a TOML file and from `WRIT_*` variables.

use std::path::Path;

use serde::de::value::Error as ValueError;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};
use toml::Value;

use super::{
    BootstrapOptions, ControlPlaneFile, EdgeFile, KeyOptions, LakeFile, LakeOptions,
    SingleSignOnOptions, WorkerFile,
};
use crate::failure::{Failure, Result, closest_spelling, file_error, suggest_for_unknown_field};
use crate::setup::layout;

/// A configuration file whose options can be overridden by environment variables.
pub(crate) trait ConfigFile: DeserializeOwned {
    /// The file's name without `.toml`. For `edge`, `WRIT_EDGE_LISTEN` overrides the option `listen`.
    const NAME: &'static str;

    fn options() -> Vec<&'static str> {
        [struct_field_names::<Self>(), struct_field_names::<KeyOptions>()].concat()
    }

    fn key_options(&mut self) -> &mut KeyOptions;

    fn from_table(table: toml::Table) -> std::result::Result<Self, toml::de::Error> {
        table.try_into()
    }
}

impl ConfigFile for ControlPlaneFile {
    const NAME: &'static str = "control-plane";

    fn key_options(&mut self) -> &mut KeyOptions {
        &mut self.keys
    }

    fn options() -> Vec<&'static str> {
        [
            struct_field_names::<Self>(),
            struct_field_names::<KeyOptions>(),
            struct_field_names::<BootstrapOptions>(),
            struct_field_names::<LakeOptions>(),
            struct_field_names::<SingleSignOnOptions>(),
        ]
        .concat()
    }

    /// serde's own flattening would leave the option's name out of errors.
    fn from_table(table: toml::Table) -> std::result::Result<Self, toml::de::Error> {
        let (bootstrap, rest) = split_options::<BootstrapOptions>(table);
        let (lake, rest) = split_options::<LakeOptions>(rest);
        let (single_sign_on, rest) = split_options::<SingleSignOnOptions>(rest);
        Ok(Self {
            bootstrap: bootstrap.try_into()?,
            lake: lake.try_into()?,
            single_sign_on: single_sign_on.try_into()?,
            ..rest.try_into()?
        })
    }
}

impl ConfigFile for EdgeFile {
    const NAME: &'static str = "edge";

    fn key_options(&mut self) -> &mut KeyOptions {
        &mut self.keys
    }
}

impl ConfigFile for LakeFile {
    const NAME: &'static str = "lake";

    fn key_options(&mut self) -> &mut KeyOptions {
        &mut self.keys
    }
}

impl ConfigFile for WorkerFile {
    const NAME: &'static str = "worker";

    fn key_options(&mut self) -> &mut KeyOptions {
        &mut self.keys
    }
}

/// Returns the options in `table` that are fields of `T`, and the others.
fn split_options<T: DeserializeOwned>(table: toml::Table) -> (toml::Table, toml::Table) {
    let names = struct_field_names::<T>();
    table.into_iter().partition(|(name, _)| names.contains(&name.as_str()))
}

fn deserialize<T: ConfigFile>(table: toml::Table) -> std::result::Result<T, toml::de::Error> {
    let (key_options, rest) = split_options::<KeyOptions>(table);
    let mut file = T::from_table(rest)?;
    *file.key_options() = key_options.try_into()?;
    Ok(file)
}

/// Reads a configuration file and applies the overrides from environment variables.
pub(crate) fn load<T: ConfigFile>(path: &Path) -> Result<T> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::usage(file_error(path, error).to_string()))?;
    parse(&text, env_variables())
        .map_err(|problem| Failure::usage(format!("{}: {problem}", path.display())))
}

/// Like [`load`], but `None` selects the standard file. Without that file, variables set all options.
pub(crate) fn load_given_or_default_path<T: ConfigFile>(path: Option<&Path>) -> Result<T> {
    let standard = layout::config_file(T::NAME);
    if path.is_some() || standard.try_exists().unwrap_or(true) {
        return load(path.unwrap_or(&standard));
    }
    parse("", env_variables()).map_err(|problem| {
        let path = standard.display();
        Failure::usage(format!("{path} does not exist, and the environment is not enough ({problem}); run `writ init` or `writ join`, or pass --config"))
    })
}

fn env_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
}

/// Parses the TOML `text` of a configuration file. Each of the environment `variables` that names
/// an option overrides it. The error is a message for the user.
///
/// A variable has no type: `1` could be a number, a string or a list of one item. Only
/// deserializing shows which type the option needs, so these readings are tried in turn.
fn parse<T: ConfigFile>(
    text: &str,
    variables: impl Iterator<Item = (String, String)>,
) -> std::result::Result<T, String> {
    let mut table: toml::Table =
        toml::from_str(text).map_err(|error| describe_syntax_error(text, &error))?;

    // Put the first reading of each variable into the table, and keep the other readings for
    // retries.
    let mut untried_readings = Vec::new();
    for (variable, value) in variables {
        let Some(option) = option_for_variable::<T>(&variable)? else { continue };
        let mut readings = env_value_interpretations(&value);
        if let Some(first_reading) = readings.next() {
            table.insert(option.clone(), first_reading);
        }
        untried_readings.push((option, readings));
    }

    // If an overridden option has the wrong type, retry with its next reading. Each retry uses up a
    // reading, so the loop ends.
    loop {
        let problem = match deserialize(table.clone()) {
            Ok(config) => return Ok(config),
            Err(error) => collapse_whitespace(&error.to_string()),
        };

        let mistyped_override =
            untried_readings.iter_mut().find(|(option, _)| is_type_error_in(&problem, option));
        if let Some((option, readings)) = mistyped_override
            && let Some(next_reading) = readings.next()
        {
            table.insert(option.clone(), next_reading);
        } else {
            return Err(suggest_for_unknown_field(&problem));
        }
    }
}

/// Returns the option of the file `T` that an environment variable overrides, if there is one.
/// Fails if the variable's name is probably misspelled.
fn option_for_variable<T: ConfigFile>(
    variable: &str,
) -> std::result::Result<Option<String>, String> {
    let prefix = format!("WRIT_{}_", T::NAME.to_uppercase().replace('-', "_"));
    let Some(suffix) = variable.strip_prefix(&prefix) else { return Ok(None) };
    let option = suffix.to_lowercase();
    let options = T::options();
    if options.contains(&option.as_str()) {
        return Ok(Some(option));
    }

    // Other variables share the prefix, such as those that Kubernetes sets for a service.
    let Some(similar_option) = closest_spelling(&option, options.iter().copied()) else {
        return Ok(None);
    };
    let suggestion = similar_option.to_uppercase();
    Err(format!("unknown variable {variable}; did you mean {prefix}{suggestion}?"))
}

/// Returns true if the error message `problem` says that `option` has a value of the wrong type.
fn is_type_error_in(problem: &str, option: &str) -> bool {
    problem.starts_with("invalid type") && problem.ends_with(&format!("in `{option}`"))
}

/// Returns the message of `error`, preceded by the number of its line in `text`.
fn describe_syntax_error(text: &str, error: &toml::de::Error) -> String {
    let offset = error.span().map_or(0, |span| span.start);
    let earlier_lines = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    format!("line {}: {}", earlier_lines + 1, error.message())
}

/// Returns `text` on one line, with a single space between its words.
fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the values that a variable's text can mean, in order: TOML, a string, and a list that is
/// separated by commas. The option's type decides.
fn env_value_interpretations(text: &str) -> impl Iterator<Item = Value> + use<> {
    let as_toml = toml::from_str::<toml::Table>(&format!("value = {text}")).ok();
    let as_list: Vec<&str> = text.split(',').map(str::trim).collect();
    as_toml
        .and_then(|mut table| table.remove("value"))
        .into_iter()
        .chain([text.into(), as_list.into()])
}

/// Returns the field names of the struct `T`.
fn struct_field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    // The deserialization always fails, but only after the names have been recorded.
    let _ = T::deserialize(FieldRecorder(&mut names));
    names
}

/// A deserializer that records the field names which a derived `Deserialize` passes to it.
struct FieldRecorder<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldRecorder<'_> {
    type Error = ValueError;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> std::result::Result<V::Value, ValueError> {
        Err(ValueError::custom("only the field names are read"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> std::result::Result<V::Value, ValueError> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAKE: &str = r#"
        name = "lake-1"
        data_dir = "/d"
        ingest_listen = "127.0.0.1:1"
        sql_listen = "127.0.0.1:2"
        host_names = ["localhost"]
        control_plane = "https://127.0.0.1:3"
        ca_file = "/ca.pem"
    "#;

    fn parse_lake(text: &str, variables: &[(&str, &str)]) -> std::result::Result<LakeFile, String> {
        parse(text, variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
    }

    #[test]
    fn variables_override_the_file_and_take_the_type_of_their_option() {
        let variables = [
            ("WRIT_LAKE_SQL_LISTEN", "127.0.0.1:9"),
            ("WRIT_LAKE_HOST_NAMES", r#"["a", "b"]"#),
            ("WRIT_LAKE_NAME", "2024"),
            ("WRIT_LAKE_RETENTION_DAYS", "30"),
            // Clients and Kubernetes use these.
            ("WRIT_LAKE_URL", "postgresql://…"),
            ("WRIT_LAKE_DIR", "/d"),
            ("WRIT_LAKE_PORT", "tcp://10.0.0.1:7402"),
        ];
        let lake = parse_lake(LAKE, &variables).expect("a configuration");
        assert_eq!((lake.sql_listen.port(), lake.ingest_listen.port()), (9, 1));
        let separated =
            parse_lake(LAKE, &[("WRIT_LAKE_HOST_NAMES", "c, d")]).expect("a configuration");
        assert_eq!([lake.host_names, separated.host_names], [["a", "b"], ["c", "d"]]);
        assert_eq!((lake.name.as_str(), lake.retention_days), ("2024", Some(30)));
    }

    #[test]
    fn config_errors_name_the_location_or_suggest_a_spelling() {
        let problem = |text: &str, variables| {
            parse_lake(&format!("{LAKE}{text}"), variables).expect_err("a mistake")
        };
        assert_eq!(
            problem("sql_lisen = 1", &[]),
            "unknown key `sql_lisen`; did you mean `sql_listen`?"
        );
        assert_eq!(
            problem("", &[("WRIT_LAKE_BUCKT", "s3://b")]),
            "unknown variable WRIT_LAKE_BUCKT; did you mean WRIT_LAKE_BUCKET?"
        );
        assert!(
            problem("", &[("WRIT_LAKE_RETENTION_DAYS", "many")]).ends_with("in `retention_days`")
        );
        assert!(problem("bucket = s3", &[]).starts_with("line 9: "));
    }

    #[test]
    fn every_option_is_documented() {
        let reference = include_str!("../../../docs/reference/configuration.md");
        let all = [
            ControlPlaneFile::options(),
            EdgeFile::options(),
            LakeFile::options(),
            WorkerFile::options(),
        ]
        .concat();
        let missing: Vec<_> =
            all.iter().filter(|name| !reference.contains(&format!("`{name}`"))).collect();
        assert!(all.len() > 70 && missing.is_empty(), "{missing:?}");
    }
}
