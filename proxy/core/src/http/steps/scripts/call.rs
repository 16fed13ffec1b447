//! Sends the `httpCall` of a script.
//!
//! - A call goes only to an outbound cluster with endpoints of its own. It is sent once, and passes no filter.
//! - At a sidecar, a script reaches only what its workload reaches directly. So the egress policy holds for scripts,
//!   too.
//! - As in Envoy, a failure of the network is a response with an error status.

use std::sync::Arc;

use filters::RequestView;
use lua::{HttpCall, LIMIT_EXCEEDED, Reply};
use message::known::HOPS;
use types::names::{ClusterName, HTTP_PROXY_ROUTES};
use xds::{Route, Routes};

use crate::{
    body::{BodyError, RequestBody},
    http::{
        connection::HttpConnection,
        failure::Failure,
        forward::send_once,
        steps::{
            forwarded::{CALLING_HOPS_MAX, HOPS_MAX},
            mirror::send_in_background,
        },
    },
    snapshot::Snapshot,
    upstream::Cluster,
};

/// The longest DNS name.
const HOST_BYTES_MAX: usize = 253;

/// Returns the response, or `None` for an asynchronous call. `hops` is the hop count of the script's request.
///
/// # Errors
/// The message to raise in the script: the destination is unknown or forbidden, or the response is too long.
pub(super) async fn send(connection: &HttpConnection, hops: u8, mut call: HttpCall) -> Result<Option<Reply>, String> {
    let (host, port) = destination(&call.cluster).ok_or("httpCall needs a cluster outbound|PORT|SUBSET|HOST")?;
    if hops > CALLING_HOPS_MAX {
        return Err(format!("{LIMIT_EXCEEDED}httpCall may be in a loop, because its request has passed too many hops"));
    }
    let authority = format!("{host}:{port}");
    let snapshot = match connection.shared.load_host(&authority).await {
        Ok(snapshot) => snapshot,
        Err(failure) => return Ok((!call.is_asynchronous).then(|| reply_of(&Failure::Host(failure)))),
    };
    if !connection.config.is_edge_proxy && !is_routed_directly(connection, &snapshot, &authority, &call) {
        return Err(format!(
            "httpCall cannot call {authority}, because no route of this workload leads there directly"
        ));
    }
    let cluster = snapshot.clusters.get(call.cluster.as_str()).cloned();
    let cluster =
        cluster.filter(|to| to.config.dynamic_forward_proxy_family().is_none() && !to.config.is_for_any_port());
    let cluster = cluster.ok_or_else(|| format!("httpCall cannot use the cluster {}", call.cluster))?;
    // The call may pass one more gateway. Otherwise the calls of a script that reaches itself would multiply at each
    // hop.
    call.head.headers.insert_number(HOPS, hops.max(HOPS_MAX - 1));
    if call.is_asynchronous {
        spawn(connection, cluster, call);
        return Ok(None);
    }
    let request = (call.head, RequestBody::Full(call.body));
    let mut response = match send_once(&cluster, connection.worker, request, Some(call.timeout)).await {
        Ok(response) => response,
        Err(failure) => return Ok(Some(reply_of(&failure))),
    };
    let read = response.body.read_whole(connection.shared.limits.script_body_bytes_max).await;
    match read {
        Ok(body) => Ok(Some(Reply { head: response.head, body })),
        Err(BodyError::TooLarge) => {
            Err(format!("{LIMIT_EXCEEDED}the response to httpCall is above script-body-bytes-max"))
        }
        Err(error) => Ok(Some(reply_of(&Failure::of_response_body(&error).unwrap_or(Failure::BrokenResponse)))),
    }
}

/// The host and the port of an outbound cluster.
fn destination(cluster: &str) -> Option<(&str, u16)> {
    let ClusterName::Outbound { port, host, .. } = ClusterName::parse(cluster)? else { return None };
    (host.len() <= HOST_BYTES_MAX).then_some((host, port))
}

/// Whether the workload's own request to `authority` could go to that host and port, and not to an egress gateway, for
/// example.
fn is_routed_directly(connection: &HttpConnection, snapshot: &Snapshot, authority: &str, call: &HttpCall) -> bool {
    let routes = Routes::rds(HTTP_PROXY_ROUTES);
    let Some(table) = snapshot.route_table(&routes, authority) else { return false };
    let called = destination(&call.cluster);
    let is_direct = |route: &Route| route.action.cluster_entries().any(|entry| destination(&entry.cluster) == called);
    if table.has_requests(authority) {
        let request = RequestView { scheme: "http", ..RequestView::new(&call.head, &connection.downstream.info) };
        table.shares(authority, &request).into_iter().map(Arc::as_ref).any(is_direct)
    } else {
        // The workload reaches a TCP or TLS port by a tunnel, in which it may send any request.
        table.routes_of(authority).any(is_direct)
    }
}

/// Sends an asynchronous call as a mirrored request is sent, and within the same budget.
fn spawn(connection: &HttpConnection, cluster: Arc<Cluster>, call: HttpCall) {
    let Some(mirror) = connection.shared.mirrors.admit(call.body.len()) else {
        tracing::debug!(cluster = %call.cluster, "asynchronous call not sent: too many are in flight");
        return;
    };
    send_in_background(mirror, cluster, connection.worker, (call.head, RequestBody::Full(call.body)), call.timeout);
}

fn reply_of(failure: &Failure) -> Reply {
    let (status, body) = failure.status_and_text();
    Reply { head: status.into(), body }
}
