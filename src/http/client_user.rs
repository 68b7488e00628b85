//! Finds out whether a loopback client runs as this process's user.
//!
//! TCP has no peer credentials, but Linux lists every socket with its owner in `/proc/net`.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpStream;
use tokio::sync::OnceCell;

/// An IPv6 socket can be connected to an IPv4 address.
const SOCKET_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// A table that changes while it is read can lack a row.
const READS_MAX: usize = 3;
const ROOT: u32 = 0;

/// The user at the other end of one connection. It is looked up on first use.
pub(super) struct ClientUser {
    /// The client's address and the server's.
    ends: Option<[SocketAddr; 2]>,
    user: OnceCell<Option<u32>>,
}

impl ClientUser {
    pub(super) fn of(stream: &TcpStream) -> Self {
        let ends = stream.peer_addr().ok().zip(stream.local_addr().ok());
        Self { ends: ends.map(Into::into), user: OnceCell::new() }
    }

    /// Whether the client is this process's user or root, who can also use the control socket. An unknown user is neither.
    pub(super) async fn is_trusted(&self) -> bool {
        let Some(ends) = self.ends else { return false };
        let look_up = async || tokio::task::spawn_blocking(move || owner(ends)).await.ok()?;
        let user = *self.user.get_or_init(look_up).await;
        user.is_some_and(|user| user == ROOT || user == rustix::process::geteuid().as_raw())
    }
}

/// Blocks on the file system.
fn owner(ends: [SocketAddr; 2]) -> Option<u32> {
    let mut tables = (0..READS_MAX).flat_map(|_| SOCKET_TABLES);
    tables.find_map(|path| owner_in(&fs::read_to_string(path).ok()?, ends))
}

/// The user of the socket with this local and remote address.
fn owner_in(table: &str, ends: [SocketAddr; 2]) -> Option<u32> {
    let ends = ends.map(|end| Some((end.ip().to_canonical(), end.port())));
    table.lines().find_map(|row| {
        let columns = Vec::from_iter(row.split_whitespace());
        let [_, local, remote, _, _, _, _, user, _, inode, ..] = columns[..] else { return None };
        // A socket that its process has closed has no inode, and is listed as root's.
        let is_client = [local, remote].map(address) == ends && inode != "0";
        is_client.then(|| user.parse().ok())?
    })
}

/// Parses `0100007F:1E00`. The IP address is written as 32-bit words in this machine's byte order.
fn address(text: &str) -> Option<(IpAddr, u16)> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for word in ip.as_bytes().chunks(8) {
        bytes.extend(u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn owner_is_that_of_the_clients_open_socket() {
        let table = "\
            sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n\
            0: 0100007F:1E00 0100007F:9001 01 00000000:00000000 00:00000000 00000000 998 0 71 1\n\
            1: 0100007F:9001 0100007F:1E00 01 00000000:00000000 00:00000000 00000000 1000 0 72 1\n\
            2: 0100007F:9002 0100007F:1E00 05 00000000:00000000 03:00000000 00000000 0 0 0 1\n\
            3: 0000000000000000FFFF00000100007F:9003 0000000000000000FFFF00000100007F:1E00 01 \
               00000000:00000000 00:00000000 00000000 1001 0 73 1\n";
        let owner = |port| {
            owner_in(table, [port, 0x1e00].map(|port| SocketAddr::from(([127, 0, 0, 1], port))))
        };
        assert_eq!(
            [0x9001, 0x9002, 0x9003, 0x9004].map(owner),
            [Some(1000), None, Some(1001), None]
        );
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_table_has_no_owner(table in "([0-9A-Fé:]{0,40}[ \n]){0,24}") {
            let end = SocketAddr::from(([127, 0, 0, 1], 7680));
            proptest::prop_assert_eq!(owner_in(&table, [end, end]), None);
        }
    }
}
