//! The DNS proxy of a captured application: the system's DNS, and the names of the mesh.
//!
//! This is the part of DNS that needs the snapshot. The crate [`dns`] has the rest: messages, transports, lookups and
//! virtual IPs.
//!
//! - It has the addresses of the mesh's names, for all queries by UDP, and for those by TCP to the system's servers.
//! - All other queries are forwarded unchanged to the server that the application queried, and so are their responses.
//!   The application's own resolver fails over to the next server.
//! - In a Kubernetes pod, the cluster's DNS responds first. The mesh only adds the names that it lacks.
//! - A server other than the system's has to be allowed by the egress policy.

mod names;
mod records;
mod resolved_names;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use dns::{
    DnsTransport, MESSAGE_BYTES_MAX, is_external_with_suffix, is_subdomain, is_success, local_response, name_of,
    port_and_host, possible_hosts, query_tcp, query_udp, read_message, write_message,
};
use futures_util::future::{OptionFuture, join_all, select_ok, try_join_all};
use hickory_resolver::proto::{
    op::{Message, Query, ResponseCode},
    rr::{Record, RecordType},
};
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
    time::{sleep, timeout},
};
use types::names::NAME_SERVER;

pub(super) use self::names::{MeshName, MeshNames};
use self::records::MeshRecords;
use super::Egress;

/// Concurrent queries and connections. More are dropped.
const TASKS_MAX: usize = 256;
/// Timeout of a query to a DNS server. Source: resolv.conf's default.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Where the application cannot fail over itself, the next server is tried after this time.
const FAILOVER_DELAY: Duration = Duration::from_millis(500);
/// How long a query for a name in the cluster domain waits. Resolvers try every short name there first, and an upstream
/// DNS server seldom has that domain, so the search must not wait long.
const CLUSTER_DOMAIN_TIMEOUT: Duration = Duration::from_millis(750);
/// A resolver may time out, and continue its search, before on-demand xDS does. Its shortest timeout is a second.
const SLOW_LOAD: Duration = Duration::from_millis(500);
/// A connection without a query is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

impl Egress {
    /// The response to a DNS query that the application has sent to `server` by UDP. `None` if there is none in time.
    pub async fn resolve(&self, query: &[u8], server: SocketAddr) -> Option<Vec<u8>> {
        respond(self, query, Some(server), DnsTransport::Udp).await
    }
}

/// Serves the queries that arrive at the sockets for DNS.
///
/// # Errors
/// A socket cannot be used.
pub(crate) async fn serve_dns(egress: Egress) -> io::Result<()> {
    let Some(sockets) = egress.state.sockets.clone() else { return Ok(()) };
    let mut families = vec![(sockets.dns_udp.as_ref(), &sockets.dns_tcp)];
    families.extend(sockets.dns_ipv6.as_ref().map(|(udp, tcp)| (Some(udp), tcp)));
    let servers: Vec<_> = families.into_iter().map(|(udp, tcp)| serve_family(&egress, udp, tcp)).collect();
    try_join_all(servers).await.map(drop)
}

/// Serves the sockets of one address family.
async fn serve_family(
    egress: &Egress,
    udp: Option<&std::net::UdpSocket>,
    tcp: &std::net::TcpListener,
) -> io::Result<()> {
    let udp = udp.map(|udp| UdpSocket::from_std(udp.try_clone()?)).transpose()?.map(Arc::new);
    let tcp = TcpListener::from_std(tcp.try_clone()?)?;
    let mut tasks = JoinSet::new();
    let mut query = vec![0; MESSAGE_BYTES_MAX];
    loop {
        tokio::select! {
            Some(received) = OptionFuture::from(udp.as_ref().map(|udp| udp.recv_from(&mut query))) => {
                // A receive needs no file descriptor, and clears the error that it returns. So it needs no backoff.
                if let (Ok((length, client)), Some(udp), true) = (received, &udp, tasks.len() < TASKS_MAX) {
                    tasks.spawn(serve_datagram(egress.clone(), udp.clone(), query[..length].to_vec(), client));
                }
            }
            (stream, _) = net::accept_with_backoff(|| tcp.accept()) => {
                if tasks.len() < TASKS_MAX {
                    tasks.spawn(serve_connection(egress.clone(), stream));
                }
            }
            Some(_) = tasks.join_next() => {}
            // The child process reads the sockets now. The queries in flight still get their responses.
            () = egress.state.hot_restart.replaced.cancelled() => return std::future::pending().await,
        }
    }
}

async fn serve_datagram(egress: Egress, socket: Arc<UdpSocket>, query: Vec<u8>, client: SocketAddr) {
    // The redirect has lost the original destination.
    if let Some(response) = respond(&egress, &query, None, DnsTransport::Udp).await {
        // If the response is lost, the application's resolver retries.
        let _lost = socket.send_to(&response, client).await;
    }
}

async fn serve_connection(egress: Egress, mut stream: TcpStream) {
    let server = egress.state.original_dst(&stream);
    while let Ok(Ok(query)) = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await {
        let Some(response) = respond(&egress, &query, server, DnsTransport::Tcp).await else { return };
        if let Err(error) = write_message(&mut stream, &response).await {
            return tracing::debug!(%error, "DNS connection closed");
        }
    }
}

/// The response to a query that the application has sent to `server`. `None` for a malformed query, and if the server
/// does not respond.
pub(super) async fn respond(
    egress: &Egress,
    bytes: &[u8],
    server: Option<SocketAddr>,
    transport: DnsTransport,
) -> Option<Vec<u8>> {
    let Egress { shared, state } = egress;
    let message = Message::from_vec(bytes).ok()?;
    let query = message.queries.first()?;
    if state.is_in_pod {
        return respond_in_pod(egress, &message, forward(egress, bytes, server, transport), transport).await;
    }
    let (name, kind) = (name_of(query), query.query_type());
    let respond_locally = |code, records| local_response(&message, code, records, transport);
    // The response code if the resolver's search has already ended at an earlier search domain. Only a Service still
    // resolves then: any other host, also that of a ServiceEntry, could take the place of the Service that the
    // application means.
    let ended = || {
        let snapshot = shared.snapshot.load();
        let is_service = |host: &str| state.names.find(&snapshot, host).is_some_and(|found| found.is_service);
        let may_be_service =
            |failed: &str| possible_hosts(failed).iter().any(|host| snapshot.needs_loading(host) || is_service(host));
        let code = state.searches.code_for(&name, kind, &state.resolver.search_domains(), may_be_service)?;
        (!is_service(port_and_host(&name).map_or(&name, |(_, host)| host))).then_some(code)
    };
    // A search that has ended with SERVFAIL gets no immediate response, because this query may reach the control plane
    // again.
    if let Some(code) = ended().filter(|code| *code != ResponseCode::ServFail) {
        return respond_locally(code, Vec::new());
    }
    if !load_hosts(egress, &name, kind).await {
        return respond_locally(ResponseCode::ServFail, Vec::new());
    }
    if let Some(code) = ended() {
        return respond_locally(code, Vec::new());
    }
    let records = records::find(state, &shared.snapshot.load(), query);
    let without_server = match records {
        MeshRecords::Complete(records) => {
            for host in possible_hosts(&name) {
                state.used.record(host);
            }
            if records.is_empty() && matches!(kind, RecordType::A | RecordType::AAAA | RecordType::SRV) {
                state.searches.end(&name, kind, ResponseCode::NoError);
            }
            return respond_locally(ResponseCode::NoError, records);
        }
        MeshRecords::NameOnly => Some(ResponseCode::NoError),
        MeshRecords::Unknown => is_subdomain(&name, state.names.domain.as_str()).then_some(ResponseCode::NXDomain),
    };
    let limit = if without_server == Some(ResponseCode::NXDomain) { CLUSTER_DOMAIN_TIMEOUT } else { SERVER_TIMEOUT };
    let forwarded = timeout(limit, forward(egress, bytes, server, transport)).await;
    match (forwarded, without_server) {
        (Ok(Ok(response)), None) => Some(response),
        (Ok(Ok(response)), Some(_)) if is_success(&response) => Some(response),
        // glibc reports the result of the last search domain. NXDOMAIN would turn an outage into a name that does not
        // exist.
        (Ok(Err(_)), Some(ResponseCode::NXDomain)) if is_external_with_suffix(&name, state.names.domain.as_str()) => {
            respond_locally(ResponseCode::ServFail, Vec::new())
        }
        (_, Some(code)) => respond_locally(code, Vec::new()),
        (Ok(Err(error)), None) => {
            tracing::debug!(?server, %error, "cannot query a DNS server");
            respond_locally(ResponseCode::ServFail, Vec::new())
        }
        (Err(_), None) => None,
    }
}

/// Requests the hosts that a name may belong to by on-demand xDS, and returns whether they are loaded.
async fn load_hosts(Egress { shared, state }: &Egress, name: &str, kind: RecordType) -> bool {
    let mut loaded = pin!(try_join_all(possible_hosts(name).into_iter().map(|host| shared.load_host(host))));
    let is_loaded = tokio::select! {
        biased;
        result = &mut loaded => result.is_ok(),
        () = sleep(SLOW_LOAD) => {
            state.searches.end(name, kind, ResponseCode::ServFail);
            loaded.await.is_ok()
        }
    };
    if is_loaded {
        state.searches.shorten_failure(name, kind);
    } else {
        state.searches.end(name, kind, ResponseCode::ServFail);
    }
    is_loaded
}

/// The response of the cluster's DNS, unless that fails or is slow for a name that only the mesh has.
async fn respond_in_pod(
    egress: &Egress,
    message: &Message,
    forwarded: impl Future<Output = io::Result<Vec<u8>>>,
    transport: DnsTransport,
) -> Option<Vec<u8>> {
    let mut forwarded = pin!(timeout(SERVER_TIMEOUT, forwarded));
    let early = timeout(CLUSTER_DOMAIN_TIMEOUT, &mut forwarded).await.ok();
    if !matches!(&early, Some(Ok(Ok(response))) if is_success(response))
        && let Some(records) = records_beyond_cluster(egress, message.queries.first()?).await
    {
        return local_response(message, ResponseCode::NoError, records, transport);
    }
    let response = match early {
        Some(response) => response,
        None => forwarded.await,
    };
    response.ok()?.ok().or_else(|| local_response(message, ResponseCode::ServFail, Vec::new(), transport))
}

/// The records of a name that is not Kubernetes' own. With `ndots:5` most queries are for names that do not exist. So a
/// control plane that is down delays each only briefly, and fails none: the resolver has to continue with its search
/// list.
async fn records_beyond_cluster(egress: &Egress, query: &Query) -> Option<Vec<Record>> {
    let Egress { shared, state } = egress;
    let name = name_of(query);
    let hosts = possible_hosts(&name);
    let loaded = join_all(hosts.iter().map(|host| shared.load_host(host)));
    let _loaded = timeout(CLUSTER_DOMAIN_TIMEOUT, loaded).await;
    let snapshot = shared.snapshot.load();
    let found = state.names.find(&snapshot, hosts.first()?);
    if found.is_some_and(|found| snapshot.services().is_in_cluster_dns(&found.host)) {
        return None;
    }
    match records::find(state, &snapshot, query) {
        MeshRecords::Complete(records) => Some(records),
        MeshRecords::NameOnly => Some(Vec::new()),
        MeshRecords::Unknown => None,
    }
}

/// Sends a query to `server`. Without one, for an address of the application's network namespace, and for a server that
/// resolv.conf no longer names, to the system's servers.
async fn forward(
    egress: &Egress,
    query: &[u8],
    server: Option<SocketAddr>,
    transport: DnsTransport,
) -> io::Result<Vec<u8>> {
    let send_to = async |server: SocketAddr, delay: Duration| {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        match transport {
            DnsTransport::Udp => query_udp(server, query).await,
            DnsTransport::Tcp => query_tcp(server, query).await,
        }
    };
    let resolver = &egress.state.resolver;
    let system = resolver.servers();
    let servers = match server {
        Some(server) if system.contains(&server) => vec![server],
        Some(server) if !server.ip().is_loopback() && server.ip() != NAME_SERVER && !resolver.was_server(server) => {
            let client = (Ipv4Addr::UNSPECIFIED, 0).into();
            let allowed = Box::pin(egress.datagram_target(client, server, None)).await;
            return send_to(allowed.ok_or(io::ErrorKind::PermissionDenied)?, Duration::ZERO).await;
        }
        _ if system.is_empty() => return Err(io::ErrorKind::NotFound.into()),
        _ => system,
    };
    let attempts = (0..).zip(servers).map(|(position, server)| Box::pin(send_to(server, FAILOVER_DELAY * position)));
    let (response, _) = select_ok(attempts).await?;
    // Only the system's servers are trusted: with a server of its choice, an application could give an allowed name any
    // address.
    if let Ok(message) = Message::from_vec(&response)
        && let Some(name) = message.queries.first().map(name_of)
    {
        let addresses = message.answers.iter().filter_map(|record| record.data.ip_addr());
        for address in addresses {
            egress.state.record_resolved(&name, address);
            if !egress.state.is_in_pod {
                egress.state.used.record(&types::host_of_ip(address));
            }
        }
    }
    Ok(response)
}
