//! Closed-loop requests from a host, each recorded.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use super::testbed::Testbed;
use harness::eventually;

/// A request without a response fails after this time.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between two requests of a client.
const INTERVAL: Duration = Duration::from_millis(2);

/// Clients of one host that request the same URL until the load is dropped.
pub(super) struct Load {
    shared: Arc<LoadState>,
    clients: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct LoadState {
    succeeded: AtomicUsize,
    failures: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl Load {
    /// Starts `clients` on a host, which request `http://SERVICE/` from the proxy at this port of 127.0.0.1.
    pub(super) fn start(testbed: &Testbed, host: Ipv4Addr, clients: usize, proxy: u16, service: &'static str) -> Self {
        let shared = Arc::<LoadState>::default();
        let client = || {
            let shared = Arc::clone(&shared);
            testbed.spawn(host, move || {
                while !shared.stop.load(Relaxed) {
                    match request(proxy, service) {
                        Ok(()) => drop(shared.succeeded.fetch_add(1, Relaxed)),
                        Err(failure) => shared.failures.lock().unwrap().push(failure),
                    }
                    thread::sleep(INTERVAL);
                }
            })
        };
        let clients = (0..clients).map(|_| client()).collect();
        Self { shared, clients }
    }

    /// Waits until `count` further requests have succeeded. Returns the failures since the last call.
    pub(super) async fn next(&self, count: usize) -> Vec<String> {
        let enough = self.shared.succeeded.load(Relaxed) + count;
        let reached = || async { (self.shared.succeeded.load(Relaxed) >= enough).then_some(()) };
        eventually(&format!("{count} further requests"), reached).await;
        std::mem::take(&mut self.shared.failures.lock().unwrap())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        for client in self.clients.drain(..) {
            // A client that panicked has printed why.
            let _ = client.join();
        }
    }
}

/// One request on a connection of its own.
fn request(proxy: u16, service: &str) -> Result<(), String> {
    let response = (|| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, proxy));
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(stream, "GET / HTTP/1.1\r\nHost: {service}\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok::<_, std::io::Error>(response)
    })();
    match response {
        Ok(response) if response.starts_with("HTTP/1.1 200 ") => Ok(()),
        Ok(response) => Err(response),
        Err(error) => Err(error.to_string()),
    }
}
