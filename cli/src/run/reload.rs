//! The command line and the settings with which a hot restart starts the new proxy process of a running application.

use std::{collections::BTreeMap, env, ffi::OsString, path::PathBuf};

use proxy::{Config, HotRestart, InboundPort};
use run::{HotRestarter, NamespaceSockets};
use serde::{Deserialize, Serialize};

use super::Args;
use super::token_source::token_source;
use crate::{failure::Failure, host, proxy::token_config};

const HOT_RESTART_NAME: &str = "run settings";

/// Settings that `meshstore run` resolved at startup and that are not on its command line. Later releases read them.
#[derive(Serialize, Deserialize)]
pub(super) struct ResolvedRunSettings {
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) servers: Vec<String>,
    pub(super) inbound: Vec<InboundPort>,
    pub(super) http_outbound: u16,
    pub(super) uid: Option<u32>,
    /// The state directory, without `--state-dir` and without a network namespace.
    pub(super) temporary_dir: Option<PathBuf>,
    /// Whether the host's certificate has attested the workload.
    pub(super) uses_host: bool,
}

impl ResolvedRunSettings {
    pub(super) fn save(&self, hot_restart: &HotRestart) -> Result<(), Failure> {
        Ok(hot_restart.save(HOT_RESTART_NAME, self)?)
    }
}

impl Args {
    /// The arguments of the new process, which must not start the application a second time.
    pub(super) fn proxy_only_arguments(&self) -> Vec<OsString> {
        let mut arguments: Vec<_> = env::args_os().skip(1).collect();
        if !self.proxy_only {
            let separator = arguments.iter().take_while(|word| *word != "--").count();
            arguments.insert(separator, "--proxy-only".into());
        }
        arguments
    }

    /// Takes over from the running proxy. The certificate is in the state directory, so this needs no token and no
    /// control plane.
    pub(super) async fn run_proxy_only(&self, restarter: HotRestarter) -> Result<(), Failure> {
        let hot_restart = restarter.hot_restart.clone();
        let resolved: ResolvedRunSettings = hot_restart.load(HOT_RESTART_NAME)?.ok_or_else(|| {
            Failure::bad_args("--proxy-only is only for a hot restart").hint("use 'meshstore proxy reload'")
        })?;
        let host = if resolved.uses_host { self.host.joined().await? } else { None };
        let join_config = match (&self.trust_bundle, &host) {
            (Some(roots), _) => token_config(roots, self.token_file.as_deref().filter(|file| file.is_file()))?,
            (None, Some(host)) => host.join_config(),
            (None, None) => {
                let admin = self.admin_with_saved_servers()?;
                let config = token_config(&admin.roots()?, None)?;
                let tokens = token_source(admin, self.namespace.clone(), self.service_account()?, self.labels());
                Config { token_source: Some(tokens), ..config }
            }
        };
        let sockets = NamespaceSockets::open(&hot_restart, &self.udp_ports).await?;
        let config = self.config(resolved, sockets.as_ref(), Config { hot_restart, ..join_config })?;
        Ok(Box::pin(host::with_certificate_renewal(host, run::run_proxy_only(config, sockets, restarter))).await?)
    }
}
