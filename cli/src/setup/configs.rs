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
    /// Starts the configuration file of `plane` with the options that do not depend on the cluster.
    pub(super) fn new(plane: Plane, host: &str, machine: &MachineArgs) -> Self {
        let name = plane.name();
        let action = if plane == Plane::Edge { "reload" } else { "restart" };
        let header = format!(
            "# All options are described in /usr/share/doc/writ/configuration.md.\n\
             # After a change, run: systemctl {action} writ-{name}\n\n"
        );

        // If the host is a loopback address, every listener is bound to that address.
        let host_address =
            if host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() };
        let loopback = host_address.filter(IpAddr::is_loopback);

        let mut host_names = vec![host.to_owned()];
        host_names.extend_from_slice(&machine.alt_names);

        let mut config = Self { host_names, plane, text: header, listeners: Vec::new(), loopback };
        config.set("data_dir", layout::data_dir(name).display().to_string());
        config.set("host_names", config.host_names.clone());
        config.text += &toml::to_string(&machine.keys).unwrap_or_default();
        config.add_plane_options(machine);

        // Each plane has its own metrics port, so that all of them can run on one machine.
        let metrics_port_offset = match plane {
            Plane::Edge => 5,
            Plane::ControlPlane => 6,
            Plane::Lake => 7,
        };
        let metrics_port = port_at_offset(machine, metrics_port_offset);
        config.text +=
            "# For Prometheus on another machine, use 0.0.0.0. This port has no authentication.\n";
        config.add_listener("metrics_listen", metrics_port, Ipv4Addr::LOCALHOST);
        config
    }

    /// Adds the listeners and the options that are specific to this file's plane.
    fn add_plane_options(&mut self, machine: &MachineArgs) {
        match self.plane {
            Plane::Edge => {
                let port = machine.edge_port.unwrap_or(port_at_offset(machine, EDGE_PORT_OFFSET));
                self.add_listener("listen", port, Ipv4Addr::UNSPECIFIED);
                self.set("credentials_dir", layout::credentials_dir().display().to_string());
                self.set("flush_seconds", 5);
            }
            Plane::ControlPlane => {
                // The control plane has the machine's first port.
                let port = port_at_offset(machine, 0);
                self.add_listener("listen", port, Ipv4Addr::UNSPECIFIED);

                let console_port = port_at_offset(machine, CONSOLE_PORT_OFFSET);
                self.text += "# To reach the console from other machines, also set http_cert_file, http_key_file and console_url.\n";
                self.add_listener("console_listen", console_port, Ipv4Addr::LOCALHOST);
            }
            Plane::Lake => {
                let ingest_port = port_at_offset(machine, LAKE_INGEST_PORT_OFFSET);
                let sql_port = port_at_offset(machine, LAKE_SQL_PORT_OFFSET);
                self.add_listener("ingest_listen", ingest_port, Ipv4Addr::UNSPECIFIED);
                self.add_listener("sql_listen", sql_port, Ipv4Addr::UNSPECIFIED);
            }
        }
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
