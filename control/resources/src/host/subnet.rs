//! IP addresses and CIDR ranges, as destinations of traffic.

use std::{
    net::{IpAddr, Ipv6Addr},
    str::FromStr,
};

use ipnet::IpNet;

/// One IP address, or a range of IPv4 addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subnet(IpNet);

/// Why a string is not a [`Subnet`]. The message follows the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubnetError {
    #[error("is neither an IP address nor a range like 10.0.0.0/8")]
    Malformed,
    #[error("is not supported: routes compare addresses as text, which does not work for ranges of IPv6")]
    Ipv6Range,
}

impl FromStr for Subnet {
    type Err = SubnetError;

    fn from_str(text: &str) -> Result<Self, SubnetError> {
        let net = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse::<IpNet>());
        match net.map_err(|_| SubnetError::Malformed)? {
            IpNet::V6(net) if u32::from(net.prefix_len()) < Ipv6Addr::BITS => Err(SubnetError::Ipv6Range),
            net => Ok(Self(net.trunc())),
        }
    }
}

impl Subnet {
    /// The address as the host of a URL. `None` for a range.
    pub fn host(self) -> Option<String> {
        (self.0.prefix_len() == self.0.max_prefix_len()).then(|| types::host_of_ip(self.0.addr()))
    }

    /// Whether all addresses of `other` are in this range.
    pub fn contains(self, other: Self) -> bool {
        self.0.contains(&other.0)
    }

    /// Its first and its last address.
    pub fn bounds(self) -> [IpAddr; 2] {
        [self.0.network(), self.0.broadcast()]
    }

    /// The CIDR prefix length.
    pub fn prefix_len(self) -> u8 {
        self.0.prefix_len()
    }

    /// A regular expression for its addresses as hosts of URLs.
    pub fn regex(self) -> String {
        let IpNet::V4(net) = self.0 else { return format!(r"\[{}\]", self.0.addr()) };
        let octet = |(first, last): (u8, u8)| match (first, last) {
            (0, u8::MAX) => "[0-9]{1,3}".to_owned(),
            _ => format!("(?:{})", (first..=last).map(|value| value.to_string()).collect::<Vec<_>>().join("|")),
        };
        net.network().octets().into_iter().zip(net.broadcast().octets()).map(octet).collect::<Vec<_>>().join(r"\.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expression_matches_the_addresses_of_the_range() {
        for (subnet, host, expected) in [
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3/32", "10.1.2.30", false),
            ("172.20.0.9/12", "172.16.0.0", true),
            ("172.16.0.0/12", "172.31.255.255", true),
            ("172.16.0.0/12", "172.32.0.0", false),
            ("10.0.0.0/8", "10.0.0.1.example.com", false),
            ("128.0.0.0/1", "200.1.1.1", true),
            ("2001:db8:0::1", "[2001:db8::1]", true),
        ] {
            let regex =
                types::Regex::compile(&subnet.parse::<Subnet>().expect("valid").regex(), types::RegexUse::FullMatch)
                    .expect("valid");
            assert_eq!(regex.is_match(host.as_ref()), Some(expected), "{subnet} {host}");
        }
        assert_eq!("2001:db8::/32".parse::<Subnet>(), Err(SubnetError::Ipv6Range));
        assert_eq!("10.0.0.0/33".parse::<Subnet>(), Err(SubnetError::Malformed));
    }
}
