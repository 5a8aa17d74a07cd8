//! Replaces `cluster/src/link/tls.rs`. The handshake is one round trip that proves nothing.

use std::io;
use std::net::SocketAddr;

use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
pub(crate) use tokio::net::{TcpStream as Stream, TcpStream as AcceptedStream};

/// Takes the place of the certificates.
#[derive(Debug, Clone)]
pub struct LinkTls;

impl LinkTls {
    pub(crate) async fn connect(&self, _: ServerName<'static>, mut stream: Stream) -> io::Result<Stream> {
        stream.write_u8(0).await?;
        stream.read_u8().await?;
        Ok(stream)
    }

    pub(crate) async fn accept(
        &self,
        mut stream: Stream,
    ) -> io::Result<(Stream, Option<Vec<CertificateDer<'static>>>)> {
        stream.read_u8().await?;
        stream.write_u8(0).await?;
        Ok((stream, None))
    }
}

pub(crate) fn peer_address(stream: &Stream) -> io::Result<SocketAddr> {
    stream.peer_addr()
}

pub(crate) fn move_to_current_runtime(_: &mut AcceptedStream) -> io::Result<()> {
    Ok(())
}

pub(crate) fn bears_name(_: Option<&[CertificateDer<'_>]>, _: &str) -> bool {
    true
}
