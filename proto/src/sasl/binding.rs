//! Channel binding: data that binds a login to its TLS connection (RFC 5056).

use std::fmt;

use crate::named_enum::named_enum;

named_enum! {
    /// A type of channel binding (IANA "Channel-Binding Types", XEP-0440).
    ChannelBinding {
        /// RFC 9266: keying material that is exported from the connection itself.
        TlsExporter = "tls-exporter",
        /// RFC 5929 §4: the hash of the server's certificate. It also works behind a TLS proxy that has the certificate.
        TlsServerEndPoint = "tls-server-end-point",
    }
}

/// Channel binding data of a TLS connection, after its handshake.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TlsInfo {
    /// Data for `tls-exporter`, 32 octets: label `EXPORTER-Channel-Binding`, empty context. Only with TLS 1.3, or with
    /// TLS 1.2 and the extended master secret (RFC 9266 §4.2).
    pub exporter: Option<Vec<u8>>,
    /// Data for `tls-server-end-point`: the hash of the server's certificate (RFC 5929 §4.1).
    pub server_end_point: Option<Vec<u8>>,
}

impl TlsInfo {
    /// The data for a type of channel binding, if this connection has it.
    pub fn data(&self, binding: ChannelBinding) -> Option<&[u8]> {
        match binding {
            ChannelBinding::TlsExporter => self.exporter.as_deref(),
            ChannelBinding::TlsServerEndPoint => self.server_end_point.as_deref(),
        }
    }

    /// The types for which this connection has data, the stronger one first.
    pub fn available(&self) -> impl Iterator<Item = ChannelBinding> + '_ {
        [ChannelBinding::TlsExporter, ChannelBinding::TlsServerEndPoint]
            .into_iter()
            .filter(|binding| self.data(*binding).is_some())
    }
}

// Shows only the types: the exporter data is a secret of the two endpoints.
impl fmt::Debug for TlsInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.available()).finish()
    }
}
