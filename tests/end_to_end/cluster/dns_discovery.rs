//! `--discovery-srv`: the initial members of a cluster find each other by SRV records.

use std::net::{Ipv4Addr, SocketAddr};

use client::{Get, Put};
use harness::{Cluster, peer_certificates};
use hickory_resolver::proto::{
    op::{Message, OpCode, ResponseCode},
    rr::{Name, RData, Record, RecordType, rdata::SRV},
};
use tokio::{net::UdpSocket, task::JoinHandle};

const RECORD: &str = "_etcd-server-ssl-blue._tcp.mesh.test.";

/// A name server with one SRV record.
struct NameServer {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl NameServer {
    async fn start(record: &'static str, published: Vec<SocketAddr>) -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        let task = tokio::spawn(async move {
            let mut packet = [0; 4096];
            loop {
                let (length, client) = socket.recv_from(&mut packet).await.unwrap();
                let response = respond(&Message::from_vec(&packet[..length]).unwrap(), record, &published);
                socket.send_to(&response, client).await.unwrap();
            }
        });
        Self { address, task }
    }
}

fn respond(query: &Message, record: &str, published: &[SocketAddr]) -> Vec<u8> {
    let question = query.queries[0].clone();
    let mut response = Message::response(query.metadata.id, OpCode::Query);
    response.add_query(question.clone());
    if question.name().to_ascii() != record {
        response.metadata.response_code = ResponseCode::NXDomain;
    } else if question.query_type() == RecordType::SRV {
        for address in published {
            let host = Name::from_ascii(format!("{}.", address.ip())).unwrap();
            let target = RData::SRV(SRV::new(0, 0, address.port(), host));
            response.add_answer(Record::from_rdata(question.name().clone(), 60, target));
        }
    }
    response.to_vec().unwrap()
}

/// Members of cluster `blue` that use discovery. They are not started yet.
async fn prepare(names: &[&str], flags: &[String], record: &'static str, published: usize) -> (Cluster, NameServer) {
    let mut cluster = Cluster::prepare(names, flags);
    let members = (0..published).map(|at| cluster.member(at).peer).collect();
    let server = NameServer::start(record, members).await;
    for at in 0..names.len() {
        let member = cluster.member_mut(at);
        member.remove_flag("--initial-cluster=");
        for flag in ["--discovery-srv=mesh.test", "--discovery-srv-name=blue"] {
            member.add_flag(flag);
        }
        member.add_flag(&format!("--dns-resolver={}", server.address));
    }
    (cluster, server)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_in_srv_records_form_a_cluster_and_restart_without_a_name_server() {
    let dir = tempfile::tempdir().unwrap();
    let flags = peer_certificates(dir.path());
    let (mut cluster, server) = prepare(&["a", "b", "c"], &flags, RECORD, 3).await;
    for at in 0..3 {
        cluster.spawn(at);
    }
    cluster.wait_for_voters(3).await;
    cluster.client().put(Put::new("k", "v")).await.unwrap();
    drop(server);
    cluster.kill(1);
    cluster.start(1).await;
    assert_eq!(cluster.client_of(1).get(Get::key("k")).await.unwrap().kvs.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_srv_record_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let flags = peer_certificates(dir.path());
    for (record, published, reported) in [
        (RECORD, 1, "but --initial-advertise-peer-urls is"),
        ("_etcd-server-blue._tcp.mesh.test.", 2, "publish them as _etcd-server-ssl-blue._tcp.mesh.test."),
        ("_etcd-server-ssl._tcp.mesh.test.", 2, "there is no SRV _etcd-server-ssl-blue._tcp.mesh.test."),
    ] {
        let (mut cluster, _server) = prepare(&["a", "b"], &flags, record, published).await;
        cluster.spawn(1);
        let (code, log) = cluster.wait_for_exit(1).await;
        assert!(code != Some(0) && log.contains(reported), "{code:?} {log}");
    }
}
