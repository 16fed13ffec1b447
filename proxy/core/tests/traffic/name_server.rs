//! A DNS server for tests.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
};

use hickory_resolver::proto::{
    op::{Message, OpCode, ResponseCode},
    rr::{RData, Record, RecordType, rdata::A},
};
use tokio::{net::UdpSocket, task::JoinHandle};

use crate::app::local;

/// The response for a name. Unknown names do not exist.
pub(crate) enum ZoneEntry {
    /// Addresses, and their TTL in seconds.
    Addresses(Vec<Ipv4Addr>, u32),
    /// A server failure.
    ServFail,
    NoResponse,
}

/// A DNS server over UDP.
pub(crate) struct NameServer {
    pub(crate) address: SocketAddr,
    zone: Arc<Mutex<Zone>>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Zone {
    names: BTreeMap<String, ZoneEntry>,
    query_count: usize,
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl NameServer {
    pub(crate) async fn start() -> Self {
        let socket = UdpSocket::bind(local(0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        let zone = Arc::new(Mutex::new(Zone::default()));
        let served = zone.clone();
        let task = tokio::spawn(async move {
            let mut packet = [0; 4_096];
            loop {
                let (length, client) = socket.recv_from(&mut packet).await.unwrap();
                if let Some(response) = respond(&mut served.lock().unwrap(), &packet[..length]) {
                    let _ = socket.try_send_to(&response, client);
                }
            }
        });
        Self { address, zone, task }
    }

    pub(crate) fn set_entry(&self, name: &str, entry: ZoneEntry) {
        self.zone.lock().unwrap().names.insert(name.to_owned(), entry);
    }

    /// Addresses with a TTL of one minute.
    pub(crate) fn set_addresses(&self, name: &str, addresses: &[Ipv4Addr]) {
        self.set_entry(name, ZoneEntry::Addresses(addresses.to_vec(), 60));
    }

    pub(crate) fn remove(&self, name: &str) {
        self.zone.lock().unwrap().names.remove(name);
    }

    /// The number of queries so far.
    pub(crate) fn query_count(&self) -> usize {
        self.zone.lock().unwrap().query_count
    }
}

fn respond(zone: &mut Zone, packet: &[u8]) -> Option<Vec<u8>> {
    let query = Message::from_vec(packet).unwrap();
    let question = query.queries[0].clone();
    zone.query_count += 1;
    let mut response = Message::response(query.metadata.id, OpCode::Query);
    response.add_query(question.clone());
    match zone.names.get(question.name().to_ascii().trim_end_matches('.')) {
        None => response.metadata.response_code = ResponseCode::NXDomain,
        Some(ZoneEntry::NoResponse) => return None,
        Some(ZoneEntry::ServFail) => response.metadata.response_code = ResponseCode::ServFail,
        Some(ZoneEntry::Addresses(addresses, ttl)) if question.query_type() == RecordType::A => {
            for address in addresses {
                response.add_answer(Record::from_rdata(question.name().clone(), *ttl, RData::A(A(*address))));
            }
        }
        Some(ZoneEntry::Addresses(..)) => {}
    }
    Some(response.to_vec().unwrap())
}
