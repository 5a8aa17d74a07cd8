//! PURE: the encoding of a snapshot of the route table, for the file and for other nodes.
//!
//! A version byte is followed by frames. Each frame has a length (big-endian u32) and a value: the metadata, the
//! nodes, the last reply to each node, then the routes in the order of their binds, in parts. A part without routes
//! marks the end. In version 2 the cluster metadata follows. Tables with the same content have the same encoding.

use std::io::{self, Read, Write};

use althing_proto::jid::FullJid;
use openraft::alias::SnapshotMetaOf;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::types::RouteGroup;
use crate::routes::{ClusterMetadata, Route, RouteTable};
use crate::wire;

/// Version of the encoding.
const VERSION: u8 = 2;
/// Version of the encoding without cluster metadata. It is only read.
const WITHOUT_METADATA: u8 = 1;

/// Number of routes in a part. Even with addresses of maximum length, it stays far below [`wire::MAX_VALUE`].
const PART: usize = 1_024;

/// The metadata of a snapshot: the last applied entry and the membership.
pub type RouteSnapshotMeta = SnapshotMetaOf<RouteGroup>;

/// Writes a snapshot.
///
/// # Errors
/// An error of `out`.
pub fn write(out: &mut impl Write, meta: &RouteSnapshotMeta, table: &RouteTable) -> io::Result<()> {
    out.write_all(&[VERSION])?;
    frame(out, meta)?;
    frame(out, table.nodes())?;
    frame(out, table.answered())?;
    // The index is copied, so that sorting does not read the routes again.
    let mut routes: Vec<_> = table.routes().map(|session| (session.1.index, session)).collect();
    routes.sort_unstable_by_key(|(index, _)| *index);
    for part in routes.chunks(PART) {
        frame(out, &part.iter().map(|(_, session)| session).collect::<Vec<_>>())?;
    }
    frame(out, &[(); 0].as_slice())?;
    frame(out, table.metadata())
}

/// Reads a snapshot that takes all of `input`.
///
/// # Errors
/// An error of `input`, or [`io::ErrorKind::InvalidData`] for bytes that are not a snapshot.
pub fn read(input: &mut impl Read) -> io::Result<(RouteSnapshotMeta, RouteTable)> {
    let mut version = [0];
    input.read_exact(&mut version)?;
    if version != [VERSION] && version != [WITHOUT_METADATA] {
        return Err(invalid(format!("its version is {}, this release reads {VERSION}", version[0])));
    }
    let meta = unframe(input)?;
    let nodes = unframe(input)?;
    let answered = unframe(input)?;
    // Part by part, so that the routes are not in memory twice.
    let mut failure = None;
    let parts = std::iter::from_fn(|| {
        let part = unframe::<Vec<(FullJid, Route)>>(input).map_err(|error| failure = Some(error));
        part.ok().filter(|part| !part.is_empty())
    });
    let mut table = RouteTable::restore(nodes, answered, parts.flatten())
        .map_err(|jid| invalid(format!("{jid} is there twice")))?;
    failure.map_or(Ok(()), Err)?;
    let metadata = if version == [VERSION] { unframe(input)? } else { ClusterMetadata::default() };
    if input.read(&mut version)? > 0 {
        return Err(invalid("bytes are left over".to_owned()));
    }
    table.metadata = metadata;
    Ok((meta, table))
}

fn frame<T: Serialize>(out: &mut impl Write, value: &T) -> io::Result<()> {
    super::store_machine::frame(out, &wire::encode(value).map_err(io::Error::other)?)
}

fn unframe<T: DeserializeOwned>(input: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length);
    if length as usize > wire::MAX_VALUE {
        return Err(invalid(format!("a part has {length} bytes")));
    }
    // The buffer grows with the available data, so a wrong length allocates nothing.
    let mut bytes = Vec::new();
    input.by_ref().take(length.into()).read_to_end(&mut bytes)?;
    wire::decode(&bytes).map_err(|error| invalid(error.to_string()))
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid route table snapshot: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_id::{Incarnation, NodeId};
    use crate::routes::command::{Bind, NodeUp};
    use crate::routes::{BindIndex, RouteCommand};

    fn filled(sessions: usize) -> RouteTable {
        let node = NodeId::new(1);
        let incarnation = Incarnation(1);
        let mut table = RouteTable::default();
        table.apply(BindIndex(0), NodeUp { node, incarnation }.into());
        for at in 1..=sessions {
            let jid = FullJid::new(&format!("u{}@d/{at}", at % 99)).unwrap();
            let bind: RouteCommand = Bind { jid, node, incarnation }.into();
            table.apply(BindIndex(at as u64), bind);
        }
        table
    }

    fn bytes_of(table: &RouteTable) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&mut bytes, &RouteSnapshotMeta::default(), table).unwrap();
        bytes
    }

    #[test]
    fn a_table_comes_back_with_the_same_bytes() {
        let table = filled(2 * PART + 1);
        let bytes = bytes_of(&table);
        let (meta, restored) = read(&mut bytes.as_slice()).unwrap();
        assert_eq!(meta, RouteSnapshotMeta::default());
        assert_eq!(restored.sessions(), table.sessions());
        assert!(table.routes().all(|(jid, route)| restored.locate(jid) == Some(*route)));
        assert_eq!(bytes_of(&restored), bytes);
    }

    #[test]
    fn the_metadata_comes_back() {
        let mut table = filled(3);
        table.apply(BindIndex(9), crate::routes::Amend::Version { version: 4, replicas: 5 }.into());
        assert_eq!(read(&mut bytes_of(&table).as_slice()).unwrap().1.metadata(), table.metadata());
    }

    #[test]
    fn a_snapshot_without_metadata_is_read() {
        let table = filled(3);
        let mut last_frame = Vec::new();
        frame(&mut last_frame, table.metadata()).unwrap();
        let mut older = bytes_of(&table).strip_suffix(last_frame.as_slice()).unwrap().to_vec();
        older[0] = WITHOUT_METADATA;

        let (_, restored) = read(&mut older.as_slice()).unwrap();
        assert_eq!(bytes_of(&restored), bytes_of(&table));
    }

    #[test]
    fn damage_is_seen() {
        let bytes = bytes_of(&filled(3));
        for cut in 0..bytes.len() {
            assert!(read(&mut &bytes[..cut]).is_err(), "cut at {cut}");
        }
        assert!(read(&mut [bytes.as_slice(), &[0]].concat().as_slice()).is_err());
        let mut other = bytes;
        other[0] = VERSION + 1;
        assert!(read(&mut other.as_slice()).is_err());
    }
}
