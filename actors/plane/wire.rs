//! The plane's tables and their form on the wire and on disk.

use std::path::PathBuf;
use std::sync::Arc;

use mill_drivers_network::mesh::PlaneMesh;
use mill_drivers_telemetry::logs::{Stream, StreamName};
use mill_model::Incarnation;
use mill_model::dns::DnsTable;
use mill_model::ingress::IngressTable;
use mill_model::names::NameError;
use mill_rpc::v1;
use thiserror::Error;

use super::{ProbeTable, carry, names, routes};

/// All that a plane is fed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tables {
    /// Zero before the first.
    pub(crate) revision: u64,
    /// Output to be captured.
    pub(crate) streams: Vec<LogStream>,
    /// Part of the mesh that the data plane must carry.
    pub(crate) mesh: PlaneMesh,
    /// Routes to be served; `None`: the daemon doesn't know them yet.
    pub(crate) ingress: Option<Arc<IngressTable>>,
    /// Names to be answered; `None`: the same.
    pub(crate) dns: Option<Arc<DnsTable>>,
    /// Settings for machine probes; `None`: the same.
    pub(crate) probes: Option<ProbeTable>,
}

/// A stream to be captured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogStream {
    pub(crate) name: StreamName,
    pub(crate) fifo: PathBuf,
    /// Its container is gone.
    pub(crate) ended: bool,
}

/// Error of reading tables that another version wrote.
#[derive(Debug, Error)]
pub enum UnreadableTables {
    /// There are none.
    #[error("there are no tables")]
    Missing,
    /// A stream without a name.
    #[error("a stream has no name")]
    NoName,
    /// A stream of an alloc that can't be.
    #[error("invalid alloc id `{alloc}`")]
    Alloc {
        alloc: String,
        /// Reason why the answer is unreadable.
        source: NameError,
    },
    /// A mesh that can't be.
    #[error("the mesh has an invalid {field}")]
    Mesh { field: &'static str },
    /// A route that can't be.
    #[error("the routes have an invalid field `{field}`")]
    Ingress { field: &'static str },
    /// Names that can't be.
    #[error("the names have an invalid field `{field}`")]
    Names { field: &'static str },
    #[error("the address for machine probes is invalid")]
    ProbeAddress,
    /// A stream that is neither of the two.
    #[error("there is no stream number {stream}")]
    Stream { stream: i32 },
}

pub(crate) fn stream_id(name: &StreamName) -> v1::StreamId {
    let stream = match name.stream {
        Stream::Stdout => v1::Stream::Stdout,
        Stream::Stderr => v1::Stream::Stderr,
    };
    v1::StreamId { alloc_id: name.alloc.to_string(), incarnation: name.incarnation.0, stream: stream.into() }
}

pub(crate) fn stream_name(id: &v1::StreamId) -> Result<StreamName, UnreadableTables> {
    let stream = match id.stream() {
        v1::Stream::Stdout => Stream::Stdout,
        v1::Stream::Stderr => Stream::Stderr,
        v1::Stream::Unspecified => return Err(UnreadableTables::Stream { stream: id.stream }),
    };
    let alloc = id.alloc_id.parse();
    let alloc = alloc.map_err(|source| UnreadableTables::Alloc { alloc: id.alloc_id.clone(), source })?;
    Ok(StreamName { alloc, incarnation: Incarnation(id.incarnation), stream })
}

impl From<&Tables> for v1::Tables {
    fn from(tables: &Tables) -> Self {
        let stream = |stream: &LogStream| v1::LogStream {
            id: Some(stream_id(&stream.name)),
            // Paths are made of ids and of the data directory that the config names in text.
            fifo: stream.fifo.to_string_lossy().into_owned(),
            ended: stream.ended,
        };
        let streams = tables.streams.iter().map(stream).collect();
        let ingress = tables.ingress.as_deref().map(routes::write);
        let dns = tables.dns.as_deref().map(names::write);
        let probes = tables.probes.as_ref().map(v1::Probes::from);
        Self { revision: tables.revision, streams, mesh: carry::write(&tables.mesh), ingress, dns, probes }
    }
}

impl TryFrom<&v1::Tables> for Tables {
    type Error = UnreadableTables;

    fn try_from(tables: &v1::Tables) -> Result<Self, UnreadableTables> {
        let stream = |stream: &v1::LogStream| {
            let name = stream_name(stream.id.as_ref().ok_or(UnreadableTables::NoName)?)?;
            Ok(LogStream { name, fifo: PathBuf::from(&stream.fifo), ended: stream.ended })
        };
        let streams = tables.streams.iter().map(stream);
        let (streams, mesh) = (streams.collect::<Result<_, _>>()?, carry::read(tables.mesh.as_ref())?);
        let ingress = tables.ingress.as_ref().map(routes::read).transpose()?.map(Arc::new);
        let dns = tables.dns.as_ref().map(names::read).transpose()?;
        let probes = tables.probes.as_ref().map(ProbeTable::try_from).transpose()?;
        Ok(Self { revision: tables.revision, streams, mesh, ingress, dns, probes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_read_back_what_was_written() {
        let name =
            |stream| StreamName { alloc: "web-7k2f".parse().unwrap(), incarnation: Incarnation(3), stream };
        let stream = |stream, ended| LogStream { name: name(stream), fifo: "/x/y.fifo".into(), ended };
        let streams = vec![stream(Stream::Stdout, false), stream(Stream::Stderr, true)];
        let tables = Tables { revision: 7, streams, mesh: PlaneMesh::Nothing, ..Tables::default() };
        let wire = v1::Tables::from(&tables);
        assert_eq!(Tables::try_from(&wire).unwrap(), tables);
        let told = |change: fn(&mut v1::LogStream)| {
            let mut wire = wire.clone();
            change(&mut wire.streams[0]);
            Tables::try_from(&wire).unwrap_err().to_string()
        };
        assert_eq!(told(|stream| stream.id = None), "a stream has no name");
        assert_eq!(
            told(|stream| stream.id.as_mut().unwrap().alloc_id = "../x".into()),
            "invalid alloc id `../x`"
        );
        assert_eq!(told(|stream| stream.id.as_mut().unwrap().stream = 9), "there is no stream number 9");
    }
}
