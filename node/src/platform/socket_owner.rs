//! Finds the user at the other end of a loopback connection, in Linux's tables of TCP sockets.
//! The manual page `proc_net(5)` describes them.

use std::net::{SocketAddr, SocketAddrV4};

use tokio::net::TcpStream;

/// The socket tables. Java connects to IPv4 addresses from IPv6 sockets, which are in the second.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// The number of times that the tables are read. A read can skip a socket while others are closing.
const READS_MAX: usize = 3;
/// The state of an open connection. A closed socket is listed as root's, whoever opened it.
const ESTABLISHED: &str = "01";

/// Returns true if the client runs as this process's user or as root, who can read the password
/// anyway. Returns false if its user is unknown.
pub async fn is_this_user_or_root(client: &TcpStream) -> bool {
    owner(client).await.is_some_and(|uid| uid == 0 || uid == rustix::process::geteuid().as_raw())
}

async fn owner(client: &TcpStream) -> Option<u32> {
    let (Ok(SocketAddr::V4(from)), Ok(SocketAddr::V4(to))) =
        (client.peer_addr(), client.local_addr())
    else {
        return None;
    };
    for path in TABLES.repeat(READS_MAX) {
        let table = tokio::fs::read_to_string(path).await.unwrap_or_default();
        if let Some(uid) = find_owner(&table, from, to) {
            return Some(uid);
        }
    }
    None
}

fn find_owner(table: &str, from: SocketAddrV4, to: SocketAddrV4) -> Option<u32> {
    let from = spellings(from);
    let to = spellings(to);
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, ESTABLISHED, _, _, _, uid, ..]
            if from.iter().any(|it| it == local) && to.iter().any(|it| it == remote) =>
        {
            uid.parse().ok()
        }
        _ => None,
    })
}

/// Returns an address as each table prints it: in 32-bit words of the machine's byte order.
fn spellings(address: SocketAddrV4) -> [String; 2] {
    let spell = |octets: &[u8]| {
        let words = octets.as_chunks().0.iter().map(|word| u32::from_ne_bytes(*word).to_be_bytes());
        format!("{}:{:04X}", hex::encode_upper(words.flatten().collect::<Vec<_>>()), address.port())
    };
    [spell(&address.ip().octets()), spell(&address.ip().to_ipv6_mapped().octets())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_clients_own_open_socket_gives_its_user() {
        let address = |text: &str| text.parse().expect("an address");
        let owner =
            |table| find_owner(table, address("127.0.0.1:40000"), address("127.0.0.1:5433"));
        let ipv4 = "0100007F";
        let ipv6 = "0000000000000000FFFF00000100007F";
        let line = |host: &str, ports: [&str; 2], state: &str, uid: u32| {
            format!("  7: {host}:{} {host}:{} {state} 0:0 00:0 0 {uid} 0 99\n", ports[0], ports[1])
        };
        let server = line(ipv4, ["1539", "9C40"], "01", 1000);
        let both = server.clone() + &line(ipv4, ["9C40", "1539"], "01", 1001);
        let java = line(ipv6, ["9C40", "1539"], "01", 1002);
        let closed = line(ipv4, ["9C40", "1539"], "05", 0);
        let owners = [&*both, &java, &server, &closed].map(owner);
        assert_eq!(owners, [Some(1001), Some(1002), None, None]);
    }
}
