//! Connections to the workload's own ports.
//!
//! - No connection comes from 127.0.0.1, which many databases trust. In its own network namespace, an application sees the original source address
//!   of its caller.
//! - There, a caller outside the mesh reaches only a listener for the address that it has called. One in the mesh has called a workload, on any of its addresses.
//! - With an [`AppRoute`], a port that the application has bound to loopback is refused, unless it is published.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use socket2::SockRef;
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::{mpsc, oneshot},
};
use types::names::INBOUND_SOURCE;

use crate::{
    listening_sockets::ListenerCache,
    outbound_sockets,
    settings::{AppRoute, Config, SocketRequest},
};

/// A port is open, but the application has bound it to loopback only.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "port {0} is bound to loopback only, so it is not published: let the application listen on 0.0.0.0, or give --publish-loopback"
)]
pub(crate) struct LoopbackOnly(pub(crate) u16);

/// The addresses of a caller's connection that the workload sees. Only callers with equal ones may share a connection to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OriginalAddresses {
    source: Ipv4Addr,
    /// `None` if any address of the workload will do.
    destination: Option<Ipv4Addr>,
}

/// The network path to an endpoint. By default it is not the workload, and the connection is an ordinary one.
#[derive(Clone, Debug, Default)]
pub struct WorkloadNetwork(Option<Arc<Workload>>);

#[derive(Debug)]
struct Workload {
    /// Only if the workload has a network namespace of its own.
    sockets: Option<mpsc::Sender<SocketRequest>>,
    route: Option<AppRoute>,
    listeners: ListenerCache,
    /// The workload is registered only while these are open.
    checked_ports: Vec<u16>,
}

impl WorkloadNetwork {
    /// The network path to the proxy's own workload.
    pub fn new(config: &Config) -> Self {
        let sockets = config.capture.as_ref().and_then(|capture| capture.sockets.clone());
        Self(Some(Arc::new(Workload {
            sockets,
            route: config.app_route.clone(),
            listeners: ListenerCache::new(),
            checked_ports: config.checked_ports(),
        })))
    }

    /// Whether [`Self::connect`] would be refused, although the workload is healthy. The workload sees no connection. `false`
    /// if that is not known, as without a network namespace of its own.
    pub async fn is_closed(&self, address: SocketAddr) -> bool {
        let port = address.port();
        let Some(workload) = self.0.as_ref().filter(|workload| !workload.checked_ports.contains(&port)) else {
            return false;
        };
        let Some(AppRoute { proc_net: Some(proc_net), publishes_loopback, .. }) = workload.route_to(port) else {
            return false;
        };
        let is_reached =
            |socket: &SocketAddr| socket.port() == port && (*publishes_loopback || !socket.ip().is_loopback());
        address.ip().is_loopback() && workload.listeners.any(proc_net, is_reached).await.is_ok_and(|found| !found)
    }

    /// The addresses of a connection from `caller` to `local`, if they can be preserved. A caller on the same host has that of the host.
    pub fn original_addresses(&self, caller: IpAddr, local: IpAddr, is_in_mesh: bool) -> Option<OriginalAddresses> {
        let route = self.0.as_ref().filter(|workload| workload.sockets.is_some())?.route.as_ref()?;
        let source = match caller.to_canonical() {
            caller if caller.is_loopback() => route.destination,
            IpAddr::V4(caller) => caller,
            IpAddr::V6(_) => return None,
        };
        let destination = match local.to_canonical() {
            IpAddr::V4(local) if !is_in_mesh && !local.is_loopback() => Some(local),
            _ => None,
        };
        Some(OriginalAddresses { source, destination })
    }

    /// Connects for a caller, with what [`Self::original_addresses`] has returned. A loopback `address` means the workload.
    ///
    /// # Errors
    /// The OS error. That of a refused connection says if the port is bound to loopback only.
    pub async fn connect(&self, address: SocketAddr, original: Option<OriginalAddresses>) -> io::Result<TcpStream> {
        let Some(workload) = &self.0 else { return outbound_sockets::connect(address).await };
        workload.connect(address, original, false).await
    }

    /// Connects for a health check of the proxy itself, which may also use a port on loopback.
    pub(crate) async fn connect_probe(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let Some(workload) = &self.0 else { return TcpStream::connect(address).await };
        workload.connect(address, None, true).await
    }

    /// Whether this port would be refused if the application bound it to loopback.
    pub(crate) fn blocks_loopback_port(&self, port: u16) -> bool {
        let route = self.0.as_ref().and_then(|workload| workload.route_to(port));
        route.is_some_and(|route| !route.publishes_loopback)
    }
}

impl Workload {
    fn route_to(&self, port: u16) -> Option<&AppRoute> {
        self.route.as_ref().filter(|route| !route.explicit_ports.contains(&port))
    }

    async fn connect(
        &self,
        address: SocketAddr,
        original: Option<OriginalAddresses>,
        is_probe: bool,
    ) -> io::Result<TcpStream> {
        let port = address.port();
        let route = match self.route_to(port) {
            Some(route) if address.ip().is_loopback() => route,
            _ => {
                let source: IpAddr = match address.ip() {
                    IpAddr::V4(ip) if ip.is_loopback() => INBOUND_SOURCE.into(),
                    IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                    IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
                };
                return self.socket(source, None).await?.connect(address).await;
            }
        };
        let source = IpAddr::from(original.map_or(route.source, |original| original.source));
        let called = original.and_then(|original| original.destination);
        let with_source = |destination: IpAddr| {
            Some((if destination.is_ipv4() { source } else { route.ipv6?.source.into() }, destination))
        };
        // An IPv6 wildcard listener may accept no IPv4.
        let public = [called.unwrap_or(route.destination).into()].into_iter();
        let public: Vec<_> = public.chain(route.ipv6.map(|v6| v6.destination.into())).filter_map(with_source).collect();
        match self.connect_to_any(&public, port, route.mark).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            connected => return connected,
        }
        let bound = match &route.proc_net {
            Some(proc_net) if called.is_none() => self.listeners.specific_addresses(proc_net, port).await,
            _ => Vec::new(),
        };
        let bound: Vec<_> = bound.into_iter().filter_map(with_source).filter(|pair| !public.contains(pair)).collect();
        match self.connect_to_any(&bound, port, route.mark).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            connected => return connected,
        }
        let loopback_v6 = route.ipv6.map(|v6| (v6.source.into(), Ipv6Addr::LOCALHOST.into()));
        let loopback: Vec<_> = [(source, Ipv4Addr::LOCALHOST.into())].into_iter().chain(loopback_v6).collect();
        let on_loopback = self.connect_to_any(&loopback, port, route.mark).await?;
        if route.publishes_loopback || is_probe {
            return Ok(on_loopback);
        }
        // The application may have opened its port between the two attempts.
        let connected = self.connect_to_any(&public, port, route.mark).await;
        connected.map_err(|error| io::Error::new(error.kind(), LoopbackOnly(port)))
    }

    /// Connects by the first of these pairs of a source and a destination that is not refused.
    async fn connect_to_any(&self, pairs: &[(IpAddr, IpAddr)], port: u16, mark: Option<u32>) -> io::Result<TcpStream> {
        let mut refused = io::ErrorKind::ConnectionRefused.into();
        for (source, destination) in pairs {
            match self.socket(*source, mark).await?.connect((*destination, port).into()).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => refused = error,
                connected => return connected,
            }
        }
        Err(refused)
    }

    /// A socket in the workload's network namespace.
    async fn socket(&self, source: IpAddr, mark: Option<u32>) -> io::Result<TcpSocket> {
        let socket = if let Some(sockets) = &self.sockets {
            let closed =
                || io::Error::new(io::ErrorKind::NotConnected, "the application's network namespace no longer exists");
            let (response, socket) = oneshot::channel();
            sockets.send(SocketRequest { is_ipv6: source.is_ipv6(), response }).await.map_err(|_| closed())?;
            // A socket belongs to the network namespace in which it was created. It can have any source address there.
            TcpSocket::from_std_stream(socket.await.map_err(|_| closed())?.into())
        } else if source.is_ipv6() {
            TcpSocket::new_v6()?
        } else {
            TcpSocket::new_v4()?
        };
        if let Some(mark) = mark {
            SockRef::from(&socket).set_mark(mark)?;
        }
        // Otherwise `bind` reserves a port for all destinations, and connections in TIME_WAIT exhaust them.
        setsockopt(&socket, IpBindAddressNoPort, &true)?;
        socket.bind((source, 0).into())?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_workload_never_sees_localhost_and_keeps_its_loopback_ports() {
        let route = |publishes_loopback| AppRoute {
            source: Ipv4Addr::new(127, 0, 0, 8),
            destination: Ipv4Addr::new(127, 0, 0, 9),
            proc_net: None,
            ipv6: None,
            mark: None,
            publishes_loopback,
            explicit_ports: Vec::new(),
        };
        let cases = [
            ("127.0.0.1:0", None, Ok("127.0.0.6")),
            ("0.0.0.0:0", Some(route(false)), Ok("127.0.0.8")),
            ("127.0.0.1:0", Some(route(true)), Ok("127.0.0.8")),
            ("127.0.0.1:0", Some(route(false)), Err(true)),
        ];
        for (bind, app_route, expected) in cases {
            let listener = TcpListener::bind(bind).await.expect("a port");
            let address = (Ipv4Addr::LOCALHOST, listener.local_addr().expect("bound").port()).into();
            let app = WorkloadNetwork::new(&Config { app_route, ..Config::default() });
            let source =
                app.connect(address, None).await.map(|stream| stream.local_addr().expect("bound").ip().to_string());
            let source = source.map_err(|error| error.downcast::<LoopbackOnly>().is_ok());
            assert_eq!(source, expected.map(str::to_owned), "{bind}");
            app.connect_probe(address).await.expect("a probe reaches loopback");
        }
    }
}
