//! Passes the names that an application has resolved to the new process of a hot restart. The application keeps
//! their addresses, and the configuration alone does not say which name matching a wildcard, or which external host, an
//! address belongs to.

use std::{io, net::IpAddr};

use serde::{Deserialize, Serialize};

use crate::capture::Egress;

const HOT_RESTART_NAME: &str = "resolved names";

#[derive(Default, Serialize, Deserialize)]
struct ResolvedNames {
    /// The hosts that have a virtual IP, the oldest first.
    mesh: Vec<String>,
    /// Addresses outside the mesh with their names, the oldest first.
    external: Vec<(IpAddr, Vec<String>)>,
    /// The hosts and addresses that were used without a subscription.
    used: Vec<Box<str>>,
}

impl Egress {
    /// Saves the names for the child process.
    ///
    /// # Errors
    /// The process is out of file descriptors or of memory.
    pub fn save_names(&self) -> io::Result<()> {
        let external = self.state.resolved.iter();
        let external =
            external.map(|(address, names)| (address, names.iter().rev().map(ToString::to_string).collect()));
        let names = ResolvedNames {
            mesh: self.state.names.addresses.hosts(),
            external: external.collect(),
            used: self.state.used.all(),
        };
        self.state.hot_restart.save(HOT_RESTART_NAME, &names)
    }

    /// Adds the names that the parent process has saved, if there is one.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn load_names(&self) -> io::Result<()> {
        let ResolvedNames { mesh, external, used } = self.state.hot_restart.load(HOT_RESTART_NAME)?.unwrap_or_default();
        for host in used {
            self.state.used.record(&host);
        }
        for host in mesh {
            self.state.names.addresses.of(&host);
        }
        for (address, names) in external {
            for name in names {
                self.state.record_resolved(&name, address);
            }
        }
        Ok(())
    }
}
