//! The addresses and the certificate authority of a node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// The addresses of a node for clients and components.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The XMPP domain of the node.
    pub domain: String,
    /// Address for clients, without TLS or with STARTTLS.
    pub c2s: SocketAddr,
    /// Address for clients with direct TLS (XEP-0368).
    pub c2s_tls: SocketAddr,
    /// Address for external components (XEP-0114); `None` if they cannot connect.
    pub components: Option<SocketAddr>,
    /// Address for external components with direct TLS.
    pub components_tls: Option<SocketAddr>,
    /// PEM file with the authority that has signed the node's certificate.
    pub authority: PathBuf,
}

impl Endpoint {
    /// Parses `C2S,C2S_TLS,CA.pem[,DOMAIN]`, the format of `ALTHING_WIRE_ENDPOINT`. It describes a server that is
    /// already running.
    ///
    /// # Errors
    /// A part is missing, or is not an address.
    pub fn parse(text: &str) -> Result<Endpoint> {
        let parts: Vec<&str> = text.split(',').collect();
        ensure!(parts.len() == 3 || parts.len() == 4, "expected C2S,C2S_TLS,CA.pem[,DOMAIN], got {text:?}");
        Ok(Endpoint {
            domain: parts.get(3).unwrap_or(&"localhost").to_string(),
            c2s: parts[0].parse().with_context(|| format!("{:?} is no address", parts[0]))?,
            c2s_tls: parts[1].parse().with_context(|| format!("{:?} is no address", parts[1]))?,
            components: None,
            components_tls: None,
            authority: Path::new(parts[2]).to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_variable() {
        let endpoint = Endpoint::parse("127.0.0.1:5322,127.0.0.1:5323,ca.pem").unwrap();
        assert_eq!((endpoint.domain.as_str(), endpoint.c2s_tls.port()), ("localhost", 5323));
        assert!(Endpoint::parse("127.0.0.1:5322").is_err());
        assert!(Endpoint::parse("127.0.0.1,127.0.0.1:1,ca.pem").is_err());
    }
}
