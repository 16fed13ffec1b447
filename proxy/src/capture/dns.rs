//! The DNS proxy in a program's network namespace.
//!
//! - It resolves the names of the mesh: those that clusters have, and the short names of Services.
//! - All other queries are forwarded unchanged to the host's own DNS servers, and their responses are returned unchanged.
//! - A query that cannot be resolved now is dropped, or gets SERVFAIL: the program retries.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use hickory_resolver::proto::{
    op::{Message, Query, ResponseCode},
    rr::{RData, Record, RecordType},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    time::timeout,
};
use types::{ClusterDomain, Namespace};

use super::CaptureState;
use crate::{resolve::Resolver, worker::ProxyShared};

/// The TTL of a record. A host keeps its address, so it can be long.
const TTL_SECONDS: u32 = 60;
/// Concurrent queries that wait for the host's DNS servers. More are dropped.
const FORWARDED_MAX: usize = 256;
/// How long one of the host's DNS servers is awaited. Source: resolv.conf's default.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection without a query is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest DNS message.
const MESSAGE_BYTES_MAX: usize = 65_535;

/// The DNS server.
struct DnsServer {
    shared: Arc<ProxyShared>,
    network: Arc<CaptureState>,
    /// The program's namespace, whose Services have names without a dot.
    namespace: Namespace,
    /// Its names are never looked up elsewhere.
    domain: ClusterDomain,
    /// The host's DNS servers.
    servers: Vec<SocketAddr>,
}

/// Serves the DNS queries of a program in its own network namespace, unless a socket fails. `resolver`: that of the
/// host.
pub(crate) async fn serve_dns(
    shared: Arc<ProxyShared>,
    network: Arc<CaptureState>,
    namespace: Namespace,
    domain: ClusterDomain,
    resolver: Resolver,
) {
    let server = DnsServer { shared, network, namespace, domain, servers: resolver.servers() };
    if let Err(error) = server.run().await {
        tracing::error!(%error, "the DNS proxy has stopped");
    }
}

impl DnsServer {
    /// Serves queries forever.
    ///
    /// # Errors
    /// A socket cannot be used.
    async fn run(self) -> io::Result<()> {
        let (udp, tcp) = &self.network.sockets.dns;
        let udp = Arc::new(UdpSocket::from_std(udp.try_clone()?)?);
        let tcp = TcpListener::from_std(tcp.try_clone()?)?;
        let this = Arc::new(self);
        let slots = Arc::new(Semaphore::new(FORWARDED_MAX));
        let mut tasks = tokio::task::JoinSet::new();
        let mut query = vec![0; MESSAGE_BYTES_MAX];
        loop {
            tokio::select! {
                            received = udp.recv_from(&mut query) => {
                                let Ok((length, client)) = received else { continue };
                                let query = &query[..length];
                                if let Some(response) = this.respond_to(query) {
                                    // If it is lost, the program retries.
                                    let _lost = udp.send_to(&response, client).await;
                                } else if let Ok(slot) = slots.clone().try_acquire_owned() {
            let this = this.clone();
            let udp = udp.clone();
            let query = query.to_vec();
                                    tasks.spawn(async move {
                                        let response = this.respond_later(&query, false).await;
                                        let _lost = udp.send_to(&response, client).await;
                                        drop(slot);
                                    });
                                }
                            }
                            accepted = tcp.accept() => {
                                if let (Ok((stream, _)), Ok(slot)) = (accepted, slots.clone().try_acquire_owned()) {
                                    let this = this.clone();
                                    tasks.spawn(async move {
                                        if let Err(error) = this.serve(stream).await {
                                            tracing::debug!(%error, "DNS connection ended");
                                        }
                                        drop(slot);
                                    });
                                }
                            }
                            Some(_) = tasks.join_next() => {}
                        }
        }
    }

    /// Serves the queries of one TCP connection.
    async fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        while let Ok(Ok(query)) = timeout(IDLE_TIMEOUT, read(&mut stream)).await {
            let response = match self.respond_to(&query) {
                Some(response) => response,
                None => self.respond_later(&query, true).await,
            };
            write(&mut stream, &response).await?;
        }
        Ok(())
    }

    /// The response for which a mesh server, or one of the host's DNS servers, has to be queried.
    async fn respond_later(&self, query: &[u8], by_tcp: bool) -> Vec<u8> {
        let name = Message::from_vec(query).ok().and_then(|message| message.queries.first().map(name_of));
        if self.shared.load_host(&name.unwrap_or_default()).await.is_err() {
            return servfail(query);
        }
        match self.respond_to(query) {
            Some(response) => response,
            None => self.forward(query, by_tcp).await,
        }
    }

    /// The response about a name of the mesh that is loaded; `None` for all other queries.
    fn respond_to(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let message = Message::from_vec(bytes).ok()?;
        let query = message.queries.first()?.clone();
        let name = name_of(&query);
        if self.shared.snapshot.load().needs_loading(&name) {
            return None;
        }
        let host = self.host(&name);
        if host.is_none() && !is_subdomain(&name, self.domain.as_str()) {
            return None;
        }
        let mut response = message.into_response();
        (response.metadata.authoritative, response.metadata.recursion_available) = (true, true);
        response.additionals.clear();
        match host {
            None => response.metadata.response_code = ResponseCode::NXDomain,
            Some(host) if query.query_type() == RecordType::A => {
                let address = RData::A(self.network.addresses.of(&host).into());
                response.add_answer(Record::from_rdata(query.name().clone(), TTL_SECONDS, address));
            }
            // It has no other records, such as IPv6 addresses.
            Some(_) => {}
        }
        response.to_vec().ok()
    }

    /// The host of the mesh that a name means for this program.
    fn host(&self, name: &str) -> Option<String> {
        let snapshot = self.shared.snapshot.load();
        let mut hosts: Vec<_> = snapshot.hosts().filter(|host| host.contains(name)).collect();
        hosts.sort_unstable();
        let names = names(name, self.namespace.as_str(), &self.domain);
        names.into_iter().find(|name| hosts.binary_search(&name.as_str()).is_ok())
    }

    /// The response of the first of the host's DNS servers that gives one.
    async fn forward(&self, query: &[u8], by_tcp: bool) -> Vec<u8> {
        for server in &self.servers {
            let querying =
                async { if by_tcp { query_tcp(*server, query).await } else { query_udp(*server, query).await } };
            match timeout(SERVER_TIMEOUT, querying).await {
                Ok(Ok(response)) => return response,
                Ok(Err(error)) => tracing::debug!(%server, %error, "cannot query a DNS server"),
                Err(_) => tracing::debug!(%server, "a DNS server does not respond"),
            }
        }
        servfail(query)
    }
}

fn name_of(query: &Query) -> String {
    query.name().to_ascii().trim_end_matches('.').to_ascii_lowercase()
}

/// The hosts that a name may mean, in order.
fn names(name: &str, namespace: &str, domain: &ClusterDomain) -> [String; 4] {
    [
        name.to_owned(),
        format!("{name}.{namespace}.svc.{domain}"),
        format!("{name}.svc.{domain}"),
        format!("{name}.{domain}"),
    ]
}

fn is_subdomain(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

async fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let length = socket.recv(&mut response).await?;
        // The first two bytes are the query's ID.
        if length >= 2 && query.get(..2) == response.get(..2) {
            response.truncate(length);
            return Ok(response);
        }
    }
}

async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write(&mut stream, query).await?;
    read(&mut stream).await
}

/// Reads a message after its length, as DNS has it on TCP.
async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], message].concat()).await
}

/// The SERVFAIL response for a query that no server has responded to. Empty for a malformed query.
fn servfail(query: &[u8]) -> Vec<u8> {
    let Ok(message) = Message::from_vec(query) else { return Vec::new() };
    let mut response = message.into_response();
    response.metadata.response_code = ResponseCode::ServFail;
    response.to_vec().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_mean_services() {
        let host = "reviews.default.svc.cluster.local".to_owned();
        for name in ["reviews", "reviews.default", "reviews.default.svc", &host] {
            assert!(names(name, "default", &ClusterDomain::default()).contains(&host), "{name}");
        }
        assert!(!names("reviews", "other", &ClusterDomain::default()).contains(&host));
        assert!(is_subdomain("a.cluster.local", "cluster.local") && !is_subdomain("acluster.local", "cluster.local"));
    }
}
