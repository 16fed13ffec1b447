//! `member list`, `add`, `remove`, `update` and `promote`.

use super::Context;
use crate::{
    failure::Failure,
    output::{Format, Response},
};
use client::MemberAddResponse;
use std::io::{self, Write};

/// The commands of `member`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Member {
    /// Lists all members
    #[command(after_help = "Example:\n  meshstore store member list -w table")]
    List,
    /// Adds a member, and prints the environment variables to start it with
    #[command(after_help = "Example:\n  meshstore store member add b --peer-urls https://10.0.0.2:2380 --learner")]
    Add {
        /// Name of the new member
        name: String,
        /// URLs where the other members reach it
        #[arg(long, value_name = "URL,…", value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
        /// Add it as a learner, without a vote
        #[arg(long)]
        learner: bool,
    },
    /// Removes a member permanently
    #[command(after_help = "Example:\n  meshstore store member remove 8e9e05c52164694d")]
    Remove {
        /// Member ID in hexadecimal
        #[arg(value_parser = member_id)]
        id: u64,
    },
    /// Changes the peer URLs of a member
    #[command(
        after_help = "Example:\n  meshstore store member update 8e9e05c52164694d --peer-urls https://10.0.0.9:2380"
    )]
    Update {
        /// Member ID in hexadecimal
        #[arg(value_parser = member_id)]
        id: u64,
        /// URLs where the other members reach it
        #[arg(long, value_name = "URL,…", value_delimiter = ',', required = true)]
        peer_urls: Vec<String>,
    },
    /// Promotes a learner to a voting member
    #[command(after_help = "Example:\n  meshstore store member promote 8e9e05c52164694d")]
    Promote {
        /// Member ID in hexadecimal
        #[arg(value_parser = member_id)]
        id: u64,
    },
}

/// Parses a member ID.
pub(crate) fn member_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| format!("{text:?} is not a member ID in hexadecimal"))
}

impl Member {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let client = context.client()?;
        let (members, id, verb) = match self {
            Self::List => return context.print(&Response::Members(&client.member_list().await?)),
            Self::Add { name, peer_urls, learner } => {
                let added = client.member_add(peer_urls, learner).await?;
                context.print(&Response::MemberAdded(&added))?;
                return if context.format() == Format::Simple { Ok(print_environment(&name, &added)?) } else { Ok(()) };
            }
            Self::Remove { id } => (client.member_remove(id).await?, id, "removed from"),
            Self::Update { id, peer_urls } => (client.member_update(id, peer_urls).await?, id, "updated in"),
            Self::Promote { id } => (client.member_promote(id).await?, id, "promoted in"),
        };
        let line = format!("Member {id:16x} {verb} cluster {:16x}", members.header.cluster_id);
        context.print(&Response::MembersChanged(&members, line))
    }
}

/// Prints the environment variables to start the new member with.
fn print_environment(name: &str, added: &MemberAddResponse) -> io::Result<()> {
    let members = added.all.members.iter().flat_map(|member| {
        let name = if member.id == added.member.id { name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let cluster = members.collect::<Vec<_>>().join(",");
    let advertise_peer_urls = added.member.peer_urls.join(",");
    writeln!(
        io::stdout(),
        "\nETCD_NAME=\"{name}\"\nETCD_INITIAL_CLUSTER=\"{cluster}\"\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS=\"{advertise_peer_urls}\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\""
    )
}
