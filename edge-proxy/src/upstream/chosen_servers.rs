//! Remembers which server of each list this process uses, so that its connections agree.

use parking_lot::Mutex;
use writ_model::server::ServerAddress;

/// The chosen server of each list of servers.
#[derive(Debug, Default)]
pub(crate) struct ChosenServers(Mutex<Vec<(Vec<ServerAddress>, ServerAddress)>>);

impl ChosenServers {
    pub(crate) fn get(&self, servers: &[ServerAddress]) -> Option<ServerAddress> {
        self.0.lock().iter().find(|(list, _)| list == servers).map(|(_, chosen)| chosen.clone())
    }

    /// Returns true if the choice has changed.
    pub(crate) fn set(&self, servers: &[ServerAddress], chosen: &ServerAddress) -> bool {
        let entry = (servers.to_vec(), chosen.clone());
        let mut entries = self.0.lock();
        let is_new = !entries.contains(&entry);

        entries.retain(|(list, _)| list != servers);
        entries.push(entry);
        is_new
    }
}
