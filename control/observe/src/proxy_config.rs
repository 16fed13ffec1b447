//! `mesh proxy-config`: what the members have sent to a proxy, and whether it has accepted that.
//!
//! Owns: the redaction of xDS resources, and of the reasons for their rejection.
//! In:   the resources that each xDS stream has sent, from `control`. Nothing is compiled again.
//! Out:  a summary of each type, and the entries of one type.
//!
//! - No resource leaves its member. An entry has only the fields that [`entries`] names, so a new field is not shown.
//! - A reason is the proxy's own text. It keeps no word of the resources that their entries do not show.
//! - Each member returns a limited number of streams and bytes.

mod entries;
#[cfg(test)]
mod tests;

use std::time::Duration;

use compiler::ResourceType;
use control::SentResources;
use futures_util::future::join_all;
use proto::mesh::{
    ObserveRequest, ProxyConfigRequest, ProxyConfigResponse, ProxyState, XdsStream, XdsTypeSummary,
    observe_client::ObserveClient,
};
use tokio::task::spawn_blocking;
use tonic::{Status, transport::Channel};
use types::{Revision, secrets::REDACTED};

use self::entries::entries;
use crate::{Observer, ProxyNode, monitoring::member_status};

/// The streams of one proxy that a member returns. Proxyless gRPC may have one for each target.
const STREAMS_MAX: usize = 100;
/// The size of all entries that a member returns. That is enough for some 20,000 routes.
const ENTRIES_BYTES_MAX: usize = 8 << 20;
/// The timeout of the query to another member, which may wait for a blocked stream.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest word that is redacted in a reason. Shorter ones occur in any resource by chance.
const WORD_LENGTH_MIN: usize = 4;

impl Observer {
    /// The xDS streams of a proxy at all members. The caller checks that the user is an administrator.
    pub async fn proxy_config(&self, request: ProxyConfigRequest) -> Result<ProxyConfigResponse, Status> {
        let members = if request.local_only { Vec::new() } else { self.other_members() };
        let send = |mut client: ObserveClient<Channel>, _| {
            let request = ProxyConfigRequest { local_only: true, ..request.clone() };
            async move { client.proxy_config(request).await }
        };
        let unused = ObserveRequest::default();
        let others = Box::pin(self.others.fan_out_within(MEMBER_TIMEOUT, members, &unused, send));
        let (own, others) = tokio::join!(self.own_proxy_config(request.clone()), others);
        let mut all = own?;
        for (member, response) in others {
            let ProxyConfigResponse { streams, truncated, .. } = response.unwrap_or_default();
            all.streams.extend(streams);
            all.truncated |= truncated;
            all.members.push(member_status(member));
        }
        Ok(all)
    }

    async fn own_proxy_config(&self, request: ProxyConfigRequest) -> Result<ProxyConfigResponse, Status> {
        let full_name = format!("{}/{}", request.namespace, request.name);
        let mut streams = self.connected.sent(|id| ProxyNode::parse(id).full_name() == full_name);
        let (states, queries): (Vec<_>, Vec<_>) = streams.by_ref().take(STREAMS_MAX).unzip();
        let mut response = ProxyConfigResponse { truncated: streams.next().is_some(), ..Default::default() };
        let streams = states.into_iter().zip(join_all(queries).await);
        let member = self.local_server.server.name.clone();
        // Decoding the resources of a large gateway takes too long for a thread that also serves connections.
        let described = spawn_blocking(move || {
            let mut bytes = 0;
            for (state, sent) in streams {
                let stream = describe(state, sent.as_deref(), &request.r#type, &mut bytes);
                response.streams.push(XdsStream { member: member.clone(), ..stream });
            }
            response.truncated |= bytes > ENTRIES_BYTES_MAX;
            response
        });
        described.await.map_err(|error| Status::internal(format!("cannot decode the xDS resources: {error}")))
    }
}

/// One stream, with the entries of the type `wanted`. `bytes` counts the entries of all streams of a response.
fn describe(state: ProxyState, sent: Option<&[SentResources]>, wanted: &str, bytes: &mut usize) -> XdsStream {
    let problem = sent.is_none().then(|| "the proxy does not read this xDS stream, or has just closed it".to_owned());
    let sent = sent.unwrap_or_default();
    // A virtual host of VHDS is a part of a route table.
    let is_wanted = |one: &&SentResources| match one.resource_type {
        ResourceType::VirtualHost => wanted == type_name(ResourceType::Route),
        other => wanted == type_name(other),
    };
    let resources = sent.iter().filter(is_wanted).flat_map(|one| &one.resources);
    let entries = resources.flat_map(|resource| entries(resource)).map(|entry| entry.to_string());
    let fitting = entries.take_while(|entry| {
        *bytes += entry.len();
        *bytes <= ENTRIES_BYTES_MAX
    });
    XdsStream {
        id: state.id,
        spiffe_id: state.spiffe_id,
        client_version: state.client_version,
        member: String::new(),
        problem: problem.unwrap_or_default(),
        types: sent.iter().map(summary).collect(),
        entries: fitting.collect(),
    }
}

fn summary(sent: &SentResources) -> XdsTypeSummary {
    let state = match sent.rejection {
        Some(_) => "rejected",
        None if sent.is_pending => "pending",
        None => "accepted",
    };
    XdsTypeSummary {
        r#type: type_name(sent.resource_type).to_owned(),
        resources: sent.resources.len() as u64,
        revision: sent.revision.map_or(0, Revision::get),
        state: state.to_owned(),
        reason: sent.rejection.as_ref().map_or_default(|reason| redact_reason(reason, sent)),
    }
}

/// Hides each word of a reason that occurs in the resources, but not in their entries. A proxy may quote any field, and
/// Envoy quotes whole messages. Some words of the proxy's own are hidden too, and its log has the full reason.
fn redact_reason(reason: &str, sent: &SentResources) -> String {
    let resources = || sent.resources.iter().chain(&sent.rejected);
    let sent_text: String = resources().map(|resource| String::from_utf8_lossy(&resource.body.value)).collect();
    let shown: String = resources().flat_map(|resource| entries(resource)).map(|entry| entry.to_string()).collect();
    // The letter of an escape sequence would join the next word, which would then not be found.
    let reason = ["\\n", "\\r", "\\t"].iter().fold(reason.to_owned(), |reason, escape| reason.replace(escape, " "));
    let is_separator = |character: char| !character.is_alphanumeric();
    let redact = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        let is_hidden = word.len() >= WORD_LENGTH_MIN && !shown.contains(word) && sent_text.contains(word);
        if is_hidden { part.replace(word, REDACTED) } else { part.to_owned() }
    };
    reason.split_inclusive(is_separator).map(redact).collect()
}

fn type_name(resource_type: ResourceType) -> &'static str {
    match resource_type {
        ResourceType::Cluster => "clusters",
        ResourceType::Endpoints => "endpoints",
        ResourceType::Secret => "secrets",
        ResourceType::ExtensionConfig => "HTTP filters",
        ResourceType::Listener => "listeners",
        ResourceType::Route => "routes",
        ResourceType::VirtualHost => "virtual hosts",
    }
}
