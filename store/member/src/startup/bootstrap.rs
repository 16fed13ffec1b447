//! Finds out which member this is, and how it forms or joins its cluster.
//!
//! - An existing data directory decides which member this is. Flags do not change that.
//! - The identity is saved before the member contacts a peer.

use std::collections::BTreeMap;

use raft::{ClusterId, InitialClusterState, MemberId, Node};
use tracing::info;

use crate::{
    config::{Config, InitialCluster, InitialMember},
    error::ServerError,
    identity::{ids, member_file::Identity},
    peers::{certificates::PeerSecurity, find_own_id::find_own_id},
};

/// A member whose identity is known.
#[derive(Debug)]
pub(crate) struct KnownMember {
    pub(crate) identity: Identity,
    /// The cluster to form or join, as configured.
    pub(crate) initial_cluster: InitialCluster,
}

/// Loads the member's identity, or creates it in an empty data directory.
pub(crate) async fn load_or_create(config: &Config) -> Result<KnownMember, ServerError> {
    let (identity, initial_cluster) = match Identity::load(&config.data_dir)? {
        Some(identity) => (identity, config.initial_cluster.clone()),
        None if config.force_new_cluster => {
            return Err(ServerError::NothingToForce { path: config.data_dir.clone() });
        }
        None => {
            let initial_cluster = with_dns(config, config.initial_cluster.clone()).await?;
            (create_identity(config, &initial_cluster).await?, initial_cluster)
        }
    };
    Ok(KnownMember { identity, initial_cluster })
}

/// Decides how the member starts if its log is empty. The log can be empty only while the member's state `is_new`.
pub(crate) async fn initial_state(
    config: &Config,
    initial_cluster: InitialCluster,
    identity: &Identity,
    is_new: bool,
) -> Result<InitialClusterState, ServerError> {
    // A new member may need DNS even though it has an identity: it may have stopped after it saved its identity, and
    // before it wrote its log.
    let initial_cluster = if is_new { with_dns(config, initial_cluster).await? } else { initial_cluster };
    Ok(initial_state_for(config, &initial_cluster, identity))
}

/// Looks up the initial members in DNS, if configured.
async fn with_dns(config: &Config, initial_cluster: InitialCluster) -> Result<InitialCluster, ServerError> {
    Ok(match initial_cluster {
        InitialCluster::Dns(discovery) => {
            InitialCluster::Members(discovery.initial_members(&config.advertise_peer_urls).await?)
        }
        other => other,
    })
}

/// The identity of a member in a simulation: an initial member, unless it has the ids of one that was added.
pub(crate) fn simulated_identity(
    config: &Config,
    joined: Option<(ClusterId, MemberId)>,
) -> (Identity, InitialClusterState) {
    let name = config.name.clone();
    let urls = config.advertise_peer_urls.clone();
    let identity = if let Some((cluster, member)) = joined {
        Identity::joined_member(cluster, member, name, urls)
    } else {
        let NewCluster { cluster, member, .. } = NewCluster::of(config, &config.initial_cluster);
        Identity::initial_member(cluster, member, name, urls)
    };
    let initial_state = initial_state_for(config, &config.initial_cluster, &identity);
    (identity, initial_state)
}

async fn create_identity(config: &Config, initial_cluster: &InitialCluster) -> Result<Identity, ServerError> {
    let name = config.name.clone();
    let urls = config.advertise_peer_urls.clone();
    let identity = match initial_cluster {
        InitialCluster::Single | InitialCluster::Members(_) | InitialCluster::Dns(_) => {
            if *initial_cluster != InitialCluster::Single && config.peer_files.is_none() {
                return Err(ServerError::NoPeerCertificates);
            }
            let NewCluster { cluster, member, .. } = NewCluster::of(config, initial_cluster);
            Identity::initial_member(cluster, member, name, urls)
        }
        InitialCluster::Existing(members) => {
            let files = config.peer_files.clone().ok_or(ServerError::NoPeerCertificates)?;
            let others: Vec<_> = others(members, &config.name).map(|other| other.peer_urls.clone()).collect();
            let (cluster, member) = find_own_id(&PeerSecurity::Files(files), &urls, &others).await?;
            Identity::joined_member(cluster, member, name, urls)
        }
        InitialCluster::AlreadyFormed => return Err(ServerError::EmptyDataDir { path: config.data_dir.clone() }),
    };
    identity.save(&config.data_dir)?;
    info!(cluster = %identity.cluster(), member = %identity.member(), "created the data directory of a new member");
    Ok(identity)
}

fn others<'a>(members: &'a [InitialMember], name: &'a str) -> impl Iterator<Item = &'a InitialMember> {
    members.iter().filter(move |member| member.name != name)
}

/// A log that exists knows its cluster. A member with an empty log forms the cluster that it was created for. If the
/// flags describe another cluster, the member has lost its log: it joins, and the other members reject it.
fn initial_state_for(config: &Config, initial_cluster: &InitialCluster, identity: &Identity) -> InitialClusterState {
    let NewCluster { cluster, member, voters } = NewCluster::of(config, initial_cluster);
    let is_same = (cluster, member) == (identity.cluster(), identity.member());
    if identity.joined || !is_same { InitialClusterState::Existing } else { InitialClusterState::New(voters) }
}

/// A new cluster, and this member in it.
struct NewCluster {
    cluster: ClusterId,
    member: MemberId,
    voters: BTreeMap<MemberId, Node>,
}

impl NewCluster {
    fn of(config: &Config, initial_cluster: &InitialCluster) -> Self {
        let id = |urls: &[String]| ids::member_id(urls, &config.cluster_token);
        let member = id(&config.advertise_peer_urls);
        let own = Node {
            name: config.name.clone(),
            peer_urls: config.advertise_peer_urls.clone(),
            client_urls: config.advertise_client_urls.clone(),
            ..Node::default()
        };
        let mut voters = BTreeMap::from([(member, own)]);
        if let InitialCluster::Members(initial_members) = initial_cluster {
            voters = initial_members
                .iter()
                .map(|initial_member| (id(&initial_member.peer_urls), node(initial_member)))
                .collect();
        }
        let members: Vec<MemberId> = voters.keys().copied().collect();
        Self { cluster: ids::cluster_id(&members), member, voters }
    }
}

/// The membership record of an initial member. All initial members must write the same record, so it has only what all
/// of them know.
fn node(initial_member: &InitialMember) -> Node {
    let InitialMember { name, peer_urls } = initial_member.clone();
    Node { name, peer_urls, ..Node::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn initial_member(name: &str) -> InitialMember {
        InitialMember { name: name.to_owned(), peer_urls: vec![format!("https://{name}:2380")] }
    }

    fn config(name: &str, initial_cluster: InitialCluster) -> Config {
        let advertise_peer_urls = initial_member(name).peer_urls;
        Config { name: name.to_owned(), advertise_peer_urls, initial_cluster, ..Config::default() }
    }

    #[test]
    fn all_initial_members_compute_the_same_cluster() {
        let all = || InitialCluster::Members(["a", "b", "c"].map(initial_member).to_vec());
        let plan = |config: Config| NewCluster::of(&config, &config.initial_cluster);
        let plans = ["a", "b", "c"].map(|name| plan(config(name, all())));
        assert!(plans.iter().all(|plan| plan.cluster == plans[0].cluster && plan.voters == plans[0].voters));
        assert!(plans.iter().all(|plan| plan.voters.contains_key(&plan.member)) && plans[0].voters.len() == 3);
        let alone = plan(config("a", InitialCluster::Single));
        assert_eq!(alone.member, plans[0].member);
        assert_ne!(alone.cluster, plans[0].cluster);
    }

    #[test]
    fn a_member_that_has_lost_its_log_forms_no_new_cluster() {
        let all = config("a", InitialCluster::Members(["a", "b"].map(initial_member).to_vec()));
        let NewCluster { cluster, member, .. } = NewCluster::of(&all, &all.initial_cluster);
        let initial_state = |config: &Config, identity| initial_state_for(config, &config.initial_cluster, identity);
        let identity = Identity::initial_member(cluster, member, "a".to_owned(), all.advertise_peer_urls.clone());
        assert!(matches!(initial_state(&all, &identity), InitialClusterState::New(voters) if voters.len() == 2));
        assert_eq!(initial_state(&config("a", InitialCluster::Single), &identity), InitialClusterState::Existing);
        let joined = Identity::joined_member(cluster, member, "a".to_owned(), all.advertise_peer_urls.clone());
        assert_eq!(initial_state(&all, &joined), InitialClusterState::Existing);
    }

    #[tokio::test]
    async fn several_members_need_certificates() {
        let dir = tempfile::tempdir().expect("a directory");
        for initial_cluster in [
            InitialCluster::Members(vec![initial_member("a"), initial_member("b")]),
            InitialCluster::Existing(vec![initial_member("b")]),
        ] {
            let config = Config { data_dir: dir.path().to_owned(), ..config("a", initial_cluster) };
            let error = load_or_create(&config).await.expect_err("rejected");
            assert!(matches!(error, ServerError::NoPeerCertificates), "{error}");
            assert_eq!(Identity::load(dir.path()).expect("readable"), None);
        }
    }
}
