//! Validates a client's startup parameters, and builds the ones that the edge sends to the
//! database.

use writ_edge_postgres::can_change_sql_meaning;
use writ_edge_postgres::wire::startup::StartupMessage;
use writ_model::label::{APPLICATION_NAME, LabelText, sanitize_client_name};
use writ_model::{Catalog, DurationMs, PrincipalId, SessionId, sqlstate};
use writ_postgres::{LOCK_TIMEOUT, is_timeout_within};

use crate::refusal::ClientRefusal;

/// Startup parameters that are forwarded even though some affect how names resolve or how SQL is
/// read. The edge queries the server for their effective values. Settings that any session may SET
/// are forwarded too.
const FORWARDED_PARAMETERS: &[&str] = &[
    APPLICATION_NAME,
    "client_encoding",
    "datestyle",
    "timezone",
    "intervalstyle",
    "extra_float_digits",
    "bytea_output",
    "search_path",
    "statement_timeout",
    "lock_timeout",
    "idle_in_transaction_session_timeout",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "geqo",
    "jit",
];

/// The validated settings from a client's startup message, with unique lower-case names. As in
/// PostgreSQL, the last value of a name wins, and a parameter overrides the same setting in
/// `options`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientParameters(Vec<(String, String)>);

impl ClientParameters {
    /// Parses the client's startup parameters. Fails on any parameter that may not be forwarded.
    pub(crate) fn read(startup: &StartupMessage) -> Result<Self, ClientRefusal> {
        // Apply `options` first, because a parameter overrides the same setting in `options`.
        let mut settings = Self(Vec::new());
        for (name, value) in &startup.parameters {
            if name.eq_ignore_ascii_case("options") {
                for (name, value) in parse_options(value)? {
                    settings.set(&name, value);
                }
            }
        }

        for (name, value) in &startup.parameters {
            let lower_name = name.to_ascii_lowercase();
            match lower_name.as_str() {
                // These select the login or were applied above, and are not forwarded.
                "user" | "database" | "options" => {}
                // `replication` is accepted only if it is turned off.
                "replication" if !matches!(value.as_str(), "false" | "off" | "0" | "no") => {
                    return Err(ClientRefusal::new(
                        sqlstate::REFUSED,
                        "replication connections are not supported because policy cannot be enforced on them",
                        "use a normal connection",
                    ));
                }
                "replication" => {}
                // Objects created without a schema would silently be temporary.
                "search_path" if mentions_pg_temp(value) => {
                    return Err(disallowed_parameter_refusal(name));
                }
                setting if is_forwardable(setting) => settings.set(setting, value.clone()),
                _ => return Err(disallowed_parameter_refusal(name)),
            }
        }

        Ok(settings)
    }

    fn set(&mut self, name: &str, value: String) {
        self.0.retain(|(known, _)| known != name);
        self.0.push((name.to_owned(), value));
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the settings that can make the same SQL behave differently than in other sessions.
    pub(crate) fn settings_affecting_sql_meaning(&self) -> impl Iterator<Item = &(String, String)> {
        let all = self.0.iter();
        all.filter(|(name, _)| can_change_sql_meaning(name))
    }

    /// Fails on a setting of one of the database's extensions.
    pub(crate) fn refuse_extension_settings(&self, catalog: &Catalog) -> Result<(), ClientRefusal> {
        match self
            .0
            .iter()
            .find(|(name, _)| writ_postgres::has_installed_extension_prefix(name, catalog))
        {
            Some((name, _)) => Err(disallowed_parameter_refusal(name)),
            None => Ok(()),
        }
    }

    /// Sets `lock_timeout` to `max`, unless the client has asked for a shorter one.
    pub(crate) fn cap_lock_timeout(&mut self, max: DurationMs) {
        if !self.get(LOCK_TIMEOUT).is_some_and(|asked| is_timeout_within(asked, max)) {
            self.set(LOCK_TIMEOUT, max.0.to_string());
        }
    }

    /// Returns true if the client set `search_path`.
    pub(crate) fn sets_search_path(&self) -> bool {
        self.get("search_path").is_some()
    }

    /// Returns the client's `application_name` as the database would store it, however it was
    /// supplied. Policy and audit records use this value.
    pub(crate) fn application_name(&self) -> String {
        sanitize_client_name(self.get(APPLICATION_NAME).unwrap_or_default())
    }

    /// Returns the parameters to send to the database: the client's settings, plus its identity. A
    /// read-only session also starts read-only on the server, so that RESET and DISCARD restore
    /// read-only mode.
    pub(crate) fn into_upstream_parameters(
        mut self,
        principal: &PrincipalId,
        session: Option<&SessionId>,
        label: Option<&LabelText>,
        read_only: bool,
    ) -> Vec<(String, String)> {
        let own = self.application_name();
        match label {
            Some(label) => self.set(APPLICATION_NAME, label.application_name(&own)),
            None if self.get(APPLICATION_NAME).is_some() => self.set(APPLICATION_NAME, own),
            None => {}
        }
        if read_only {
            self.set("default_transaction_read_only", "on".to_owned());
        }
        let mut passed = self.0;
        passed.push(("writ.principal".into(), principal.to_string()));
        passed.extend(session.map(|session| ("writ.session".into(), session.to_string())));
        passed
    }
}

/// Returns true if a search path mentions `pg_temp`, ignoring case.
fn mentions_pg_temp(path: &str) -> bool {
    path.to_ascii_lowercase().contains("pg_temp")
}

/// Returns true if a client's setting may be forwarded. The edge sends each setting as a startup
/// parameter, so it must exclude the names that select the login or contain further options.
fn is_forwardable(name: &str) -> bool {
    let is_of_protocol = matches!(name, "user" | "database" | "options" | "replication")
        || name.starts_with("_pq_.");
    !is_of_protocol
        && (FORWARDED_PARAMETERS.contains(&name) || writ_postgres::is_startup_setting_allowed(name))
}

/// Splits `options` into words as PostgreSQL does. A backslash escapes the next character.
fn split_options(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => word.get_or_insert_default().extend(letters.next()),
            space if space.is_ascii_whitespace() => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    words
}

/// Parses the settings in `options`. Fails on any setting that may not be forwarded.
fn parse_options(text: &str) -> Result<Vec<(String, String)>, ClientRefusal> {
    let mut settings = Vec::new();
    let mut words = split_options(text).into_iter();
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("-c") {
            Some("") => words.next(),
            Some(rest) => Some(rest.to_owned()),
            None => word.strip_prefix("--").map(str::to_owned),
        };
        let setting = setting.as_deref().and_then(|s| s.split_once('='));
        let Some((name, value)) = setting else {
            return Err(disallowed_parameter_refusal("options"));
        };

        let name = name.to_ascii_lowercase().replace('-', "_");
        let temporary = name == "search_path" && mentions_pg_temp(value);
        if !is_forwardable(&name) || temporary {
            return Err(disallowed_parameter_refusal(&name));
        }
        settings.push((name, value.to_owned()));
    }

    Ok(settings)
}

fn disallowed_parameter_refusal(name: &str) -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::REFUSED,
        format!("startup parameter {name:?} is not allowed"),
        "remove the parameter, and use SET after connecting if policy allows it",
    )
}

#[cfg(test)]
mod label_tests;
#[cfg(test)]
mod role_tests;

#[cfg(test)]
mod tests {
    use writ_edge_postgres::wire::startup::ProtocolVersion;
    use writ_model::label::LabelMode;

    use super::*;

    fn read_parameters(parameters: &[(&str, &str)]) -> Result<ClientParameters, ClientRefusal> {
        let parameters = parameters.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
        ClientParameters::read(&StartupMessage {
            parameters: parameters.collect(),
            requested: ProtocolVersion::OLDEST,
            unknown_options: vec![],
        })
    }

    fn pairs(of: &[(&str, &str)]) -> Vec<(String, String)> {
        of.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect()
    }

    fn ada() -> PrincipalId {
        "user:ada".parse().expect("an id")
    }

    #[test]
    fn read_only_session_overrides_the_clients_startup_setting() {
        let read_only = [("options", "-c default_transaction_read_only=off -c jit=off")];
        let begun = |read_only_session| {
            let asked = read_parameters(&read_only).expect("known settings");
            asked.into_upstream_parameters(&ada(), None, None, read_only_session)
        };
        let expected = [
            ("jit", "off"),
            ("default_transaction_read_only", "on"),
            ("writ.principal", "user:ada"),
        ];
        assert_eq!(begun(true), pairs(&expected));
        assert!(begun(false).contains(&pairs(&[("default_transaction_read_only", "off")])[0]));
    }

    #[test]
    fn options_pass_only_known_settings() {
        let passed = parse_options("-c search_path=a,\\ b --statement-timeout=5s -cjit=off -c work_mem=64MB -c shop.tenant=7").ok();
        let expected = [
            ("search_path", "a, b"),
            ("statement_timeout", "5s"),
            ("jit", "off"),
            ("work_mem", "64MB"),
            ("shop.tenant", "7"),
        ];
        assert_eq!(passed, Some(pairs(&expected)));
        for refused in [
            "-c role=postgres",
            "-c session_authorization=x",
            "-c options=-crole=postgres",
            "-c user=x",
            "-c database=other",
            "--replication=database",
            "-c _pq_.x=1",
            "-d 5",
            "-c x",
            "-c search_path=a\\ b,pg_temp",
            "-c search_path=PG_Temp,public",
            "-c writ.principal=x",
            "-c session_replication_role=replica",
            "-c auto_explain.log_analyze=on",
        ] {
            assert!(parse_options(refused).is_err(), "{refused}");
            assert!(read_parameters(&[("OPTIONS", refused)]).is_err(), "in capitals: {refused}");
        }
    }

    #[test]
    fn application_name_follows_postgres_case_and_precedence_rules() {
        for (parameters, expected) in [
            (&[("application_name", "a")][..], "a"),
            (&[("Application_Name", "a")], "a"),
            (&[("APPLICATION_NAME", "a"), ("application_name", "b")], "b"),
            (&[("application_name", "a"), ("APPLICATION_NAME", "b")], "b"),
            (&[("options", "-c application_name=a")], "a"),
            (&[("options", "--Application-Name=a")], "a"),
            // As at the server: a parameter holds over options, wherever it stands.
            (&[("application_name", "a"), ("options", "-c application_name=b")], "a"),
            (&[("options", "-c application_name=b"), ("application_name", "a")], "a"),
            (&[("options", "-c application_name=a -c APPLICATION_NAME=b")], "b"),
            (&[("application_name", "é")], "??"),
            (&[], ""),
        ] {
            let asked = read_parameters(parameters).expect("known settings");
            assert_eq!(asked.application_name(), expected, "{parameters:?}");
            let sent = asked.into_upstream_parameters(&ada(), None, None, false);
            let sent: Vec<_> = sent.iter().filter(|(name, _)| name == APPLICATION_NAME).collect();
            let sent: Vec<_> = sent.iter().map(|(_, value)| value.as_str()).collect();
            let expected = if parameters.is_empty() { Vec::new() } else { vec![expected] };
            assert_eq!(sent, expected, "{parameters:?}");
        }
    }

    #[test]
    fn label_prefixes_application_name_upstream_but_not_for_policy() {
        let label = LabelMode::Principal.label_for(&ada(), None);
        for (parameters, expected) in [
            (&[("options", "-c application_name=psql")][..], "writ:user:ada psql"),
            (&[], "writ:user:ada"),
            // A client that imitates another principal's label still gets its own label first.
            (&[("application_name", "writ:user:bob")], "writ:user:ada writ:user:bob"),
        ] {
            let asked = read_parameters(parameters).expect("known settings");
            assert!(!asked.application_name().contains("ada"));
            let sent = asked.into_upstream_parameters(&ada(), None, label.as_ref(), false);
            assert!(sent.contains(&pairs(&[("application_name", expected)])[0]), "{sent:?}");
        }
    }
}
