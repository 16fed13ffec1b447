//! Three clusters that peer, rotate, revoke, restore and fail, without a network.
//!
//! The state machine, the boundary, the admission of new peers and the status are the real ones. The store, the CA and
//! the TLS handshake are models. Each cluster also keeps [`Facts`], which say what must hold whatever its state says.
//!
//! `MESHSTORE_PEERING_SEQUENCES` sets the number of random sequences.

mod cluster;

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use self::cluster::{Certificates, Cluster, Facts};
use crate::admission::{Candidate, Refusal};

const NAMES: [&str; 3] = ["east", "west", "north"];
const STEPS: usize = 24;
const HOUR: u64 = 3600;

/// What happens in one cluster. Most steps concern one other cluster.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// It redeems a token of the other cluster. With `confirms`, both administrators give `--trust-domain`.
    Join {
        confirms: bool,
    },
    /// It redeems the token of a stranger, who has taken the other cluster's trust domain, its name, or both.
    JoinStranger {
        confirms: bool,
        has_trust_domain: bool,
        has_name: bool,
    },
    Remove,
    /// `kubectl delete`.
    Delete,
    /// Applies the manifest that it has applied last.
    ApplyAgain,
    ApplyCurrent {
        trust_resets: u32,
    },
    /// Exports a service to the other cluster, and allows its trust domain in a policy.
    Export,
    Revoke(u8),
    /// Adds a root, or removes the older of two.
    Rotate,
    Backup,
    Restore,
    Bootstrap {
        keeps_trust_domain: bool,
    },
    /// Leaves the network, or returns.
    ToggleAway,
    Wait,
    /// Receives the other cluster's bundle, in which this position is overwritten with this character.
    Receive {
        corruption: Option<(usize, char)>,
    },
}

#[derive(Clone)]
struct World {
    clusters: [Cluster; 3],
    /// Unix seconds.
    now: u64,
}

fn draw(random: &mut SmallRng) -> Step {
    match random.random_range(0..28) {
        0..=2 => Step::Join { confirms: random.random_ratio(1, 3) },
        3 => Step::JoinStranger {
            confirms: random.random(),
            has_trust_domain: random.random(),
            has_name: random.random(),
        },
        4 => Step::Remove,
        5 => Step::Delete,
        6 | 7 => Step::ApplyAgain,
        8 => Step::ApplyCurrent { trust_resets: random.random_range(0..3) },
        9 => Step::Export,
        10 | 11 => Step::Revoke(random.random_range(1..5)),
        12 | 13 => Step::Rotate,
        14 => Step::Backup,
        15 | 16 => Step::Restore,
        17 => Step::Bootstrap { keeps_trust_domain: random.random() },
        18 => Step::ToggleAway,
        19 => Step::Wait,
        20 => Step::Receive { corruption: Some((random.random_range(0..2000), random.random_range('+'..='z'))) },
        _ => Step::Receive { corruption: None },
    }
}

impl World {
    fn new(certificates: &mut Certificates) -> Self {
        Self {
            clusters: NAMES.map(|name| Cluster::bootstrap(name, format!("{name}.example"), certificates)),
            now: HOUR,
        }
    }

    fn pair(&mut self, pair: [usize; 2]) -> [&mut Cluster; 2] {
        self.clusters.get_disjoint_mut(pair).unwrap()
    }

    fn take(&mut self, step: Step, pair: [usize; 2], certificates: &mut Certificates) {
        let now = self.now;
        let [own, other] = self.pair(pair);
        match step {
            Step::Join { confirms } => {
                let confirmed =
                    [&*other, &*own].map(|one| if confirms { one.trust_domain.clone() } else { String::new() });
                let _refused = join([own, other], &confirmed, true);
            }
            Step::JoinStranger { confirms, has_trust_domain, has_name } => {
                let trust_domain = if has_trust_domain { other.trust_domain.clone() } else { "stranger".to_owned() };
                let name = if has_name { other.name } else { "partner" };
                let confirmed = [if confirms { trust_domain.clone() } else { String::new() }, String::new()];
                let mut stranger = Cluster::bootstrap(name, trust_domain, certificates);
                if join([own, &mut stranger], &confirmed, true).is_ok() {
                    own.receive(&stranger, None, now, certificates);
                }
            }
            Step::Remove => own.remove(other.name),
            Step::Delete => own.delete(other.name),
            Step::ApplyAgain => own.apply_again(other.name),
            Step::ApplyCurrent { trust_resets } => own.apply(other, trust_resets),
            Step::Export => own.export(other.name),
            Step::Revoke(number) => own.revoke(number, now + 3 * HOUR),
            Step::Rotate => own.rotate(certificates),
            Step::Backup => own.back_up(),
            Step::Restore => own.restore(),
            Step::Bootstrap { keeps_trust_domain: true } => {
                *own = Cluster::bootstrap(own.name, own.trust_domain.clone(), certificates);
            }
            Step::Bootstrap { keeps_trust_domain: false } => {
                *own = Cluster::bootstrap(own.name, format!("{}-{}.example", own.name, own.id % 2), certificates);
            }
            Step::ToggleAway => own.is_away = !own.is_away,
            Step::Wait => self.now += 2 * HOUR,
            Step::Receive { corruption } => own.receive(other, corruption, now, certificates),
        }
    }

    /// Follows what the status of the first cluster prints, until the peering with the second works in both directions.
    fn check_remedy(
        &self,
        pair: [usize; 2],
        uses_manifests: bool,
        certificates: &mut Certificates,
    ) -> Result<(), String> {
        let mut world = self.clone();
        let [mut own, mut other] = world.pair(pair);
        (own.is_away, other.is_away) = (false, false);
        let mut printed = Vec::new();
        for _ in 0..6 {
            own.receive(other, None, self.now, certificates);
            other.receive(own, None, self.now, certificates);
            let Some(problem) = own.problem(other.name) else {
                if other.problem(own.name).is_none() {
                    return Ok(());
                }
                (own, other) = (other, own);
                continue;
            };
            let word_after = |text| problem.split_once(text)?.1.split([' ', '\'']).next();
            let (Some(trust_domain), Some(trust_resets)) = (word_after("--trust-domain "), word_after("trustResets: "))
            else {
                return Err(format!("the status has no remedy: {problem}"));
            };
            if uses_manifests {
                // An apply is refused while another peer has the trust domain, and its error names that peer.
                own.remove_rival_of(other);
                own.apply(other, trust_resets.parse().unwrap());
                if !other.has_peer(own.name) {
                    other.remove_rival_of(own);
                    other.apply(own, 0);
                }
                (own, other) = (other, own);
            } else {
                rejoin([other, own], trust_domain.to_owned())?;
            }
            printed.push(problem);
        }
        Err(format!("the remedies do not help: {printed:#?}"))
    }
}

/// The first cluster redeems a token of the second. Each administrator has `confirmed` a trust domain, or none. The
/// error has the index of the cluster that refuses.
fn join(
    [joiner, inviter]: [&mut Cluster; 2],
    confirmed: &[String; 2],
    has_chosen_name: bool,
) -> Result<(), (usize, Refusal)> {
    let admit = |side: usize, own: &Cluster, other: &Cluster| {
        let (name, trust_domain, confirmed) = (other.name, &*other.trust_domain, &*confirmed[side]);
        let has_chosen_name = has_chosen_name && side == 0;
        own.admit(Candidate { name, has_chosen_name, trust_domain, confirmed }).map_err(|refusal| (side, refusal))
    };
    let trust_resets = [admit(0, joiner, inviter)?, admit(1, inviter, joiner)?];
    joiner.add_peer(inviter, trust_resets[0], !confirmed[0].is_empty(), has_chosen_name);
    inviter.add_peer(joiner, trust_resets[1], !confirmed[1].is_empty(), false);
    Ok(())
}

/// Joins with a token for `trust_domain`, and does what each refusal asks for.
fn rejoin(mut clusters: [&mut Cluster; 2], trust_domain: String) -> Result<(), String> {
    let mut confirmed = [String::new(), trust_domain];
    let mut has_chosen_name = true;
    for _ in 0..6 {
        let [joiner, inviter] = &mut clusters;
        match join([joiner, inviter], &confirmed, has_chosen_name) {
            Ok(()) => return Ok(()),
            Err((
                side,
                Refusal::Unconfirmed { trust_domain: stated, .. } | Refusal::OtherTrustDomain { stated, .. },
            )) => {
                confirmed[side] = stated;
            }
            Err((side, Refusal::TrustDomainTaken(rival))) => clusters[side].remove(&rival),
            Err((_, Refusal::NameTaken { .. })) => has_chosen_name = false,
            Err((_, refusal @ Refusal::Synced)) => return Err(refusal.to_string()),
        }
    }
    Err("the join is refused whatever the administrators do".to_owned())
}

fn run(seed: u64, certificates: &mut Certificates) {
    let random = &mut SmallRng::seed_from_u64(seed);
    certificates.restart();
    let mut world = World::new(certificates);
    let mut history = Vec::new();
    for _ in 0..STEPS {
        // Most steps concern the first two clusters, so that their peering gets a long history.
        let own = random.random_range(0..5) % 3;
        let other = if own < 2 && random.random_ratio(4, 5) { 1 - own } else { (own + random.random_range(1..3)) % 3 };
        let step = draw(random);
        history.push(format!("{} with {}: {step:?}", NAMES[own], NAMES[other]));
        world.take(step, [own, other], certificates);
        let mut checked = world.clusters.iter().try_for_each(|cluster| Facts::check(cluster, world.now, certificates));
        for pair in [[own, other], [other, own]] {
            if world.clusters[pair[0]].has_peer(NAMES[pair[1]]) {
                checked = checked.and_then(|()| world.check_remedy(pair, random.random(), certificates));
            }
        }
        if let Err(violation) = checked {
            panic!("seed {seed}: {violation}\n{}", history.join("\n"));
        }
    }
}

#[test]
fn three_clusters_keep_their_guarantees() {
    let sequences = std::env::var("MESHSTORE_PEERING_SEQUENCES").map_or(200, |text| text.parse().unwrap());
    let mut certificates = Certificates::default();
    (0..sequences).for_each(|seed| run(seed, &mut certificates));
}
