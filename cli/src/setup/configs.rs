//! The configuration files that `writ init` and `writ join` write.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::layout;
use super::token::ClusterToken;
use crate::args::{MachineArgs, Plane};

const PORT_BASE: u16 = 7400;
/// The offsets from the first port, which is the control plane's.
const EDGE_PORT_OFFSET: u16 = 1;
pub(super) const LAKE_INGEST_PORT_OFFSET: u16 = 2;
pub(super) const LAKE_SQL_PORT_OFFSET: u16 = 3;
const CONSOLE_PORT_OFFSET: u16 = 8;

/// Returns the port at `offset` from the machine's first one.
pub(super) fn port_at_offset(machine: &MachineArgs, offset: u16) -> u16 {
    machine.port_base.unwrap_or(PORT_BASE).saturating_add(offset)
}

/// A configuration file under construction, with the addresses that it listens on.
pub(super) struct NewConfig {
    pub(super) plane: Plane,
    pub(super) text: String,
    pub(super) listeners: Vec<SocketAddr>,
    /// The names in the certificate. Clients are told the first.
    pub(super) host_names: Vec<String>,
    /// The loopback address that the host names, if it names one.
    loopback: Option<IpAddr>,
}

impl NewConfig {
    /// Starts a file with the options that do not depend on the cluster.
    pub(super) fn new(plane: Plane, host: &str, machine: &MachineArgs) -> Self {
        let port = |offset| port_at_offset(machine, offset);
        let address =
            if host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() };
        let name = plane.name();
        let text = format!(
            "# All options are described in /usr/share/doc/writ/configuration.md.\n# After a change, run: systemctl {} writ-{name}\n\n",
            if plane == Plane::Edge { "reload" } else { "restart" }
        );

        let mut config = Self {
            host_names: [&[host.to_owned()], &machine.alt_names[..]].concat(),
            plane,
            text,
            listeners: Vec::new(),
            loopback: address.filter(IpAddr::is_loopback),
        };
        config.set("data_dir", layout::data_dir(name).display().to_string());
        config.set("host_names", config.host_names.clone());

        let metrics_port = match plane {
            Plane::Edge => {
                config.add_listener(
                    "listen",
                    machine.edge_port.unwrap_or(port(EDGE_PORT_OFFSET)),
                    Ipv4Addr::UNSPECIFIED,
                );
                config.set("credentials_dir", layout::credentials_dir().display().to_string());
                config.set("flush_seconds", 5);
                port(5)
            }
            Plane::ControlPlane => {
                config.add_listener("listen", port(0), Ipv4Addr::UNSPECIFIED);
                config.text += "# To reach the console from other machines, also set http_cert_file, http_key_file and console_url.\n";
                config.add_listener(
                    "console_listen",
                    port(CONSOLE_PORT_OFFSET),
                    Ipv4Addr::LOCALHOST,
                );
                port(6)
            }
            Plane::Lake => {
                config.add_listener(
                    "ingest_listen",
                    port(LAKE_INGEST_PORT_OFFSET),
                    Ipv4Addr::UNSPECIFIED,
                );
                config.add_listener(
                    "sql_listen",
                    port(LAKE_SQL_PORT_OFFSET),
                    Ipv4Addr::UNSPECIFIED,
                );
                port(7)
            }
        };

        config.text +=
            "# For Prometheus on another machine, use 0.0.0.0. This port has no authentication.\n";
        config.add_listener("metrics_listen", metrics_port, Ipv4Addr::LOCALHOST);
        config
    }

    pub(super) fn set(&mut self, option: &str, value: impl Into<toml::Value>) {
        self.text += &format!("{option} = {}\n", value.into());
    }

    fn add_listener(&mut self, option: &str, port: u16, usual: Ipv4Addr) {
        let address = SocketAddr::new(self.loopback.unwrap_or(usual.into()), port);
        self.listeners.push(address);
        self.set(option, address.to_string());
    }

    /// Adds the options that a joining node takes from its token.
    pub(super) fn set_options_from_join_token(&mut self, token: &ClusterToken, name: &str) {
        let mut options = vec![("lake_ingest", token.cluster.lake_ingest.clone())];
        let ca_file = layout::data_dir(self.plane.name()).join("ca.pem").display().to_string();
        let node =
            [("name", name.to_owned()), ("control_plane", token.urls()), ("ca_file", ca_file)];
        match self.plane {
            Plane::ControlPlane => options.push(("lake_sql", token.cluster.lake_sql.clone())),
            Plane::Edge => {
                options.extend(node.into_iter().chain([("environment", token.environment.clone())]))
            }
            Plane::Lake => options = node.into(),
        }
        options
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .for_each(|(option, value)| self.set(option, value));
    }
}
