//! Writes `dev.env`, which holds the variables that shells and tests need to use a running `writ
//! dev`. The file is part of the public interface.

use std::path::Path;

use crate::args::Plane;
use crate::failure::{Result, file_error};
use crate::pg_client::PgTarget;
use crate::settings::write_private;

/// Returns the name of the variable that holds a plane's process ID.
pub(crate) fn pid_variable_name(plane: Plane) -> &'static str {
    match plane {
        Plane::ControlPlane => "WRIT_PID_CONTROL_PLANE",
        Plane::Edge => "WRIT_PID_EDGE",
        Plane::Lake => "WRIT_PID_LAKE",
    }
}

/// Lines of `NAME='value'`.
#[derive(Debug, Default)]
pub(crate) struct EnvFile {
    lines: Vec<(String, String)>,
}

impl EnvFile {
    /// Adds a variable.
    pub(crate) fn set(&mut self, name: impl Into<String>, value: impl std::fmt::Display) {
        self.lines.push((name.into(), value.to_string()));
    }

    /// Writes the file atomically.
    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        let line = |(name, value): &(String, String)| format!("{name}={}\n", shell_quote(value));
        write_env_file(dir, &self.lines.iter().map(line).collect::<String>())
    }
}

fn write_env_file(dir: &Path, text: &str) -> Result<()> {
    write_private(&dir.join("dev.env"), text)
}

/// Writes the file that `PGSERVICEFILE` names. `psql service=developer` reads its host, user and
/// password there, which keeps them out of the process list.
pub(crate) fn write_pg_service_file(path: &Path, services: &[(String, PgTarget)]) -> Result<()> {
    let entries = services.iter().map(|(name, target)| format_service_entry(name, target));
    write_private(path, &entries.collect::<String>())
}

fn format_service_entry(name: &str, target: &PgTarget) -> String {
    let PgTarget { host, port, user, password, dbname, ca } = target;
    let tls = match ca {
        Some(ca) => format!("sslmode=verify-full\nsslrootcert={}\n", ca.display()),
        None => "sslmode=disable\n".to_owned(),
    };
    format!(
        "[{name}]\nhost={host}\nport={port}\nuser={user}\npassword={password}\ndbname={dbname}\n{tls}\n"
    )
}

/// Returns a variable of an existing file. Its value must not contain a quote.
pub(crate) fn read_variable(dir: &Path, name: &str) -> Result<String> {
    let path = dir.join("dev.env");
    let text = std::fs::read_to_string(&path).map_err(|error| file_error(&path, error))?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix("='")?.strip_suffix('\''));
    value.map(str::to_owned).ok_or_else(|| file_error(&path, format!("{name} is missing")))
}

/// Changes one variable of an existing file.
pub(crate) fn update_variable(dir: &Path, name: &str, value: &str) -> Result<()> {
    let path = dir.join("dev.env");
    let text = std::fs::read_to_string(&path).map_err(|error| file_error(&path, error))?;
    write_env_file(dir, &replace_variable(&text, name, value))
}

fn replace_variable(text: &str, name: &str, value: &str) -> String {
    let is_other = |line: &&str| line.split('=').next() != Some(name);
    let mut lines: Vec<String> = text.lines().filter(is_other).map(str::to_owned).collect();
    lines.push(format!("{name}={}", shell_quote(value)));
    lines.join("\n") + "\n"
}

/// Quotes `value` for a POSIX shell.
fn shell_quote(value: &str) -> String {
    format!("'{}'", value.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_survive_sourcing_the_env_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let value = r#"a'b $HOME `x` "q" & ; \"#;
        let mut env = EnvFile::default();
        env.set("A", value);
        env.set("B", 7);
        env.write(dir.path()).expect("written");
        let script = format!(". '{}/dev.env'; printf '%s|%s' \"$A\" \"$B\"", dir.path().display());
        let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("run");
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{value}|7"));
    }

    #[test]
    fn updating_a_variable_leaves_the_others_unchanged() {
        assert_eq!(replace_variable("A='1'\nAB='2'\n", "A", "3"), "AB='2'\nA='3'\n");
    }
}
