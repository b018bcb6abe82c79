//! One of the node's name servers, by way of hickory-resolver: it repeats lost datagrams, asks by TCP for long answers, checks that
//! a response belongs to its request, and joins equal requests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hickory_proto::op::{DnsRequest, DnsRequestOptions, Message};
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ProtocolConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::tcp::TcpClientStream;
use hickory_resolver::net::udp::UdpClientStream;
use hickory_resolver::net::xfer::{DnsExchange, DnsHandle as _, FirstAnswer as _};
use hickory_resolver::{ConnectionProvider, NameServerPool, PoolContext, TlsConfig};

/// A name server.
pub(super) struct Upstream {
    pub(super) address: SocketAddr,
    pool: NameServerPool<Connector>,
}

impl Upstream {
    /// `timeout` is the time limit of each request.
    pub(super) fn new(address: SocketAddr, timeout: Duration) -> Result<Self, NetError> {
        let mut options = ResolverOpts::default();
        options.timeout = timeout;
        let context = Arc::new(PoolContext::new(options, TlsConfig::new()?));
        let connector = Connector { address, runtime: TokioRuntimeProvider::default() };
        let pool =
            NameServerPool::from_config([NameServerConfig::udp_and_tcp(address.ip())], context, connector);
        Ok(Self { address, pool })
    }

    /// Returns its answer. That there is no such record is an error.
    pub(super) async fn ask(&self, request: &Message) -> Result<Message, NetError> {
        let request = DnsRequest::new(request.clone(), DnsRequestOptions::default());
        Ok(self.pool.send(request).first_answer().await?.into_message())
    }
}

/// Connects to one name server. Hickory's own connector loses the link of an address like `fe80::1%eth0`.
#[derive(Clone)]
struct Connector {
    address: SocketAddr,
    runtime: TokioRuntimeProvider,
}

impl ConnectionProvider for Connector {
    type Conn = DnsExchange<TokioRuntimeProvider>;
    type FutureConn = BoxFuture<'static, Result<Self::Conn, NetError>>;
    type RuntimeProvider = TokioRuntimeProvider;

    fn new_connection(
        &self,
        _: IpAddr,
        config: &ConnectionConfig,
        context: &PoolContext,
    ) -> Result<Self::FutureConn, NetError> {
        let (address, runtime, timeout) = (self.address, self.runtime.clone(), context.options.timeout);
        if config.protocol == ProtocolConfig::Tcp {
            let open_max = Some(context.options.max_active_requests);
            return Ok(TcpClientStream::exchange(address, None, timeout, open_max, runtime).boxed());
        }
        // The kernel's ports are random, too, and none of them is a mapped port.
        let stream = UdpClientStream::builder(address, runtime).with_os_port_selection(true);
        Ok(async move { Ok(stream.with_timeout(Some(timeout)).exchange()) }.boxed())
    }

    fn runtime_provider(&self) -> &TokioRuntimeProvider {
        &self.runtime
    }
}
