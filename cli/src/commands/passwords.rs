//! `writ identities password`: manages the passwords of services.
//!
//! A password is generated or read locally and never leaves this machine. The control plane
//! receives only its SCRAM verifier.

use std::io::IsTerminal;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use writ_model::Secret;
use writ_model::crypto::scram::SaltedPassword;
use writ_model::password::SALT_BYTES;
use writ_node::random;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::databases::print_submit_result;
use crate::args::PasswordCommand;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, format_time, print_result, print_rows};
use crate::settings::ClientSettings;

/// Number of random bytes in a generated password.
const GENERATED_PASSWORD_BYTES: usize = 24;
/// Minimum length of a user-supplied password, in characters.
const PASSWORD_CHARS_MIN: usize = 16;
/// Maximum length of a password, in bytes. Servers reject longer password messages.
const PASSWORD_BYTES_MAX: usize = 900;

/// Runs a `writ identities password` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: PasswordCommand,
) -> Result<CommandOutcome> {
    match command {
        PasswordCommand::List { id } => list(settings, id).await,
        PasswordCommand::Set { id, environments, stdin } => {
            set(settings, id, environments, stdin).await
        }
        PasswordCommand::Remove { id, number } => {
            let mut admin = client::connect(settings).await?;
            let what =
                format!("password {number} of {id} is removed; sessions that it opened continue");
            let command = Command::RemovePassword(v1::RemovePassword { id, number });
            print_submit_result(settings, &what, client::submit(&mut admin, command).await?)
        }
    }
}

async fn list(settings: &ClientSettings, id: String) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let request = v1::ListPasswordsRequest { id };
    let reply = admin.list_passwords(request).await?.into_inner();
    let row = |p: v1::PasswordStatus| {
        let v1::PasswordStatus { number, set_at_micros, environments } = p;
        json!({ "number": number, "set_at": format_time(set_at_micros), "environments": environments })
    };
    let list: Vec<Value> = reply.passwords.into_iter().map(row).collect();
    let columns = [("NUMBER", "number"), ("SET", "set_at"), ("ENVIRONMENTS", "environments")];
    print_rows(
        settings.format,
        &columns,
        &list,
        "no password; set one with `writ identities password set`",
    );
    Ok(CommandOutcome::Done)
}

/// Sets a password for the service `id`. The password is read from standard input if `from_stdin`
/// is set. Otherwise it is generated, and printed once.
async fn set(
    settings: &ClientSettings,
    id: String,
    environments: Vec<String>,
    from_stdin: bool,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    let request = v1::ListPasswordsRequest { id: id.clone() };
    let existing = admin.list_passwords(request).await?.into_inner();

    // A service can have several passwords. SCRAM sends the salt before the client proves which one
    // it knows, so they must share one salt. Only the first password gets a new one.
    let salt = match existing.salt.as_slice() {
        [] => random::bytes::<SALT_BYTES>(),
        existing_salt => existing_salt
            .try_into()
            .map_err(|_| Failure::other("unsupported salt length; upgrade `writ`"))?,
    };

    // The control plane receives only the keys that are derived from the password.
    let password = if from_stdin { read_password()? } else { generate_password() };
    let keys = SaltedPassword::new(password.expose(), &salt).keys();
    let change = v1::SetPassword {
        id: id.clone(),
        salt: salt.to_vec(),
        keys: Some(v1::PasswordKeys {
            stored_key: keys.stored_key.expose().to_vec(),
            server_key: keys.server_key.expose().to_vec(),
        }),
        environments,
    };
    let reply = client::submit(&mut admin, Command::SetPassword(change)).await?;

    let epoch = reply.epoch;
    let text = format!("the password of {id} is set (epoch {epoch}); connect with user={id}");
    let mut value = json!({ "id": id, "epoch": epoch });

    if from_stdin {
        // A password that the user supplied is never printed.
        print_result(settings.format, &text, &value);
    } else if settings.format == OutputFormat::Json {
        value["password"] = json!(password.expose());
        print_result(settings.format, &text, &value);
    } else {
        // Print only the password on standard output, so that a script can redirect it.
        eprintln!("{text}\nThe password will not be shown again:");
        crate::output::say!("{}", password.expose());
    }
    Ok(CommandOutcome::Done)
}

fn generate_password() -> Secret<String> {
    Secret::new(URL_SAFE_NO_PAD.encode(random::bytes::<GENERATED_PASSWORD_BYTES>()))
}

fn read_password() -> Result<Secret<String>> {
    if std::io::stdin().is_terminal() {
        eprint!("Type the new password: ");
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(|error| Failure::usage(error.to_string()))?;
    validate_length(line.trim_end_matches(['\r', '\n']))
}

fn validate_length(password: &str) -> Result<Secret<String>> {
    if password.chars().count() < PASSWORD_CHARS_MIN || password.len() > PASSWORD_BYTES_MAX {
        return Err(Failure::usage(format!(
            "a password must have at least {PASSWORD_CHARS_MIN} characters and at most {PASSWORD_BYTES_MAX} bytes; omit --stdin to generate one"
        )));
    }
    Ok(Secret::new(password.to_owned()))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use writ_model::password::PasswordKeys;

    use super::*;

    fn base64_keys(password: &str, salt: &str) -> (String, String) {
        let salt = STANDARD.decode(salt).expect("base64");
        let PasswordKeys { stored_key, server_key } = SaltedPassword::new(password, &salt).keys();
        (STANDARD.encode(stored_key.expose()), STANDARD.encode(server_key.expose()))
    }

    #[test]
    fn scram_keys_match_the_rfc_7677_example() {
        let (stored_key, server_key) = base64_keys("pencil", "W22ZaJ0SNY7soEsUEjb6gQ==");
        assert_eq!(stored_key, "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=");
        assert_eq!(server_key, "wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=");
    }

    #[test]
    fn passwords_are_normalized_with_saslprep() {
        let salt = "W22ZaJ0SNY7soEsUEjb6gQ==";
        // RFC 4013, section 3: a soft hyphen is left out, a feminine ordinal is an `a`, a Roman nine is `IX`.
        for (written, prepared) in [("I\u{ad}X", "IX"), ("\u{aa}", "a"), ("\u{2168}", "IX")] {
            assert_eq!(base64_keys(written, salt), base64_keys(prepared, salt), "{written:?}");
        }
        assert_ne!(base64_keys("user", salt), base64_keys("USER", salt), "the case is kept");
        // A control character is prohibited: then nothing is done to the text.
        assert_ne!(base64_keys("\u{7}I\u{ad}X", salt), base64_keys("\u{7}IX", salt));
    }

    #[test]
    fn too_short_and_too_long_passwords_are_rejected() {
        let made = generate_password();
        validate_length(made.expose()).expect("what is made here");
        assert_ne!(made, generate_password());
        for bad in ["", "fifteen-letters", &"x".repeat(PASSWORD_BYTES_MAX + 1)] {
            assert_eq!(validate_length(bad).expect_err("refused").exit_code(), 2, "{bad}");
        }
    }
}
