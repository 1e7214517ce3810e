//! Validates the settings of the control plane's HTTP listeners, and wires up the console.

use std::path::Path;
use std::sync::Arc;

use writ_console::{ConsolePorts, ConsoleSettings};
use writ_control_plane::app::{ConsoleBackend, ConsoleConfig, ConsoleFactory, HttpConfig};
use writ_node::endpoints;

use super::ControlPlaneFile;
use super::http_options::{ListenerOptions, public_origin};
use crate::failure::{Failure, Result, file_error};

/// Returns the settings of the SCIM listener and of the console. Each is `None` if the file gives
/// no address for it.
pub(super) fn scim_and_console_configs(
    file: &ControlPlaneFile,
) -> Result<(Option<HttpConfig>, Option<ConsoleConfig>)> {
    // Both listeners use the same TLS and proxy options.
    let options = ListenerOptions {
        prefix: "http",
        tls_files: (file.http_cert_file.clone(), file.http_key_file.clone()),
        is_plaintext: file.http_plaintext,
        trusted_proxies: file.trusted_proxies.clone(),
    };

    let scim = match file.http_listen {
        Some(address) => Some(options.listener_config("http_listen", address)?),
        None => None,
    };

    let console = match (file.console_listen, &file.console_url) {
        (None, None) => None,
        (None, Some(_)) => return Err(Failure::usage("console_url needs console_listen")),
        (Some(address), given_url) => {
            let http = options.listener_config("console_listen", address)?;
            let url = public_origin("console_url", given_url.as_deref(), &http, &file.host_names)?;
            Some(ConsoleConfig { http, url })
        }
    };

    Ok((scim, console))
}

/// Returns the function that builds the console once the control plane runs.
pub(super) fn console_factory(config: &ControlPlaneFile) -> Result<ConsoleFactory> {
    // The factory cannot fail, so the lake's addresses are validated here.
    let lake_addresses = config.lake.lake_sql.clone();
    if let Some(addresses) = &lake_addresses {
        for address in endpoints::split_urls(addresses) {
            if endpoints::split_host_and_port(address).is_none() {
                return Err(Failure::usage(format!("invalid lake_sql `{address}`; use HOST:PORT")));
            }
        }
    }

    let program = std::env::current_exe().map_err(|error| file_error(Path::new("writ"), error))?;
    let export_dir = config.data_dir.join("console-exports");

    // The running control plane supplies the remaining settings in `backend`.
    Ok(Arc::new(move |backend| {
        let ConsoleBackend { url, control_plane_url, admin_service, proof, ca_file } = backend;
        let settings = ConsoleSettings {
            url,
            control_plane_url,
            ca_file,
            lake: lake_addresses.clone(),
            program: program.clone(),
            export_dir: export_dir.clone(),
        };
        let clock = Arc::new(super::startup::now);
        let random = Arc::new(writ_node::random::bytes);
        writ_console::router(settings, ConsolePorts { admin_service, proof, clock, random })
    }))
}
