//! The SPIFFE IDs of members.
//!
//! - The members of a cluster have a trust domain of their own, `CLUSTER.members`. No workload can have an identity
//!   there.

use raft::{ClusterId, MemberId};
use types::{Namespace, ServiceAccount, SpiffeId, TrustDomain};

/// The trust domain of a cluster's members.
pub(crate) fn members_trust_domain(cluster: ClusterId) -> TrustDomain {
    TrustDomain::parse(&format!("{:016x}.members", cluster.0)).expect("hexadecimal digits and letters")
}

/// The identity of one member.
pub(crate) fn identity(cluster: ClusterId, member: MemberId) -> SpiffeId {
    let service_account = ServiceAccount::parse(&format!("{:016x}", member.0)).expect("hexadecimal digits");
    SpiffeId::new(members_trust_domain(cluster), Namespace::system(), service_account)
}

/// The member of this cluster that an identity names, if any.
pub(crate) fn member(cluster: ClusterId, id: &SpiffeId) -> Option<MemberId> {
    let (_, service_account) = id.service_account()?;
    let member = MemberId(u64::from_str_radix(service_account.as_str(), 16).ok()?);
    (identity(cluster, member) == *id).then_some(member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_names_a_member_only_in_its_own_cluster() {
        let cluster = ClusterId(0xcdf8_1819_4e3a_8c32);
        let id = MemberId(7);
        let name = identity(cluster, id);
        assert_eq!(name.to_string(), "spiffe://cdf818194e3a8c32.members/ns/meshstore-system/sa/0000000000000007");
        assert_eq!(member(cluster, &name), Some(id));
        assert_eq!(member(ClusterId(1), &name), None);
        for other in [
            "spiffe://cdf818194e3a8c32.members/ns/meshstore-system/sa/7",
            "spiffe://cdf818194e3a8c32.members/ns/default/sa/0000000000000007",
            "spiffe://cluster.local/ns/meshstore-system/sa/0000000000000007",
            "spiffe://cdf818194e3a8c32.members/ns/meshstore-system/sa/server",
        ] {
            assert_eq!(member(cluster, &SpiffeId::parse(other).expect("an identity")), None, "{other}");
        }
    }
}
