//! The one rule for traffic without TLS: it stays on loopback, unless the operator allows more.

use std::net::IpAddr;

/// Whether traffic to this host name or IP address stays on the machine. No name is resolved.
pub fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(is_loopback_ip)
}

/// Whether a listener on this address is out of the network's reach.
pub fn is_loopback_ip(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

/// Whether a secret may travel without TLS to this host, or to a listener on this IP address.
pub fn permits_plaintext(host: &str, allow_plaintext: bool) -> bool {
    allow_plaintext || is_loopback(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_beyond_loopback_needs_the_flag() {
        for host in
            ["localhost", "LocalHost", "127.0.0.1", "127.8.9.1", "[::1]", "::ffff:127.0.0.1"]
        {
            assert!(permits_plaintext(host, false), "{host}");
        }
        for host in ["", "0.0.0.0", "::", "192.0.2.1", "localhost.example", "127.0.0.1.example"] {
            assert!(!permits_plaintext(host, false) && permits_plaintext(host, true), "{host}");
        }
    }
}
