//! The Kubernetes cluster of a member.

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use anyhow::Context as _;
use ca::PodAttestor;
use client::Client;
use control::Control;
use kubernetes::{AllProxies, ApiClient, Context, TokenReviewer};
use tasks::TaskGroup;
use tls::Credentials;

use super::{Settings, bind};

/// The flags of `--kubernetes`.
#[derive(Clone, Debug)]
pub(crate) struct KubernetesSettings {
    pub(crate) controllers: kubernetes::Settings,
    pub(crate) listen_webhooks: SocketAddr,
}

pub(super) struct KubernetesCluster {
    api: ApiClient,
    webhooks: TcpListener,
    settings: kubernetes::Settings,
}

impl KubernetesCluster {
    /// Reads the kubeconfig, and opens the port of the webhooks. The API server need not be up. `None` without `--kubernetes`.
    pub(super) async fn open(settings: &Settings) -> anyhow::Result<Option<Self>> {
        let Some(KubernetesSettings { controllers, listen_webhooks }) = &settings.kubernetes else { return Ok(None) };
        let api = ApiClient::try_default().await.context("--kubernetes: this is no pod, and there is no kubeconfig")?;
        let webhooks = bind(*listen_webhooks, "--listen-webhook-addr")?;
        Ok(Some(Self { api, webhooks, settings: controllers.clone() }))
    }

    pub(super) fn pod_attestor(&self) -> Arc<dyn PodAttestor> {
        Arc::new(TokenReviewer::new(self.api.clone()))
    }

    pub(super) fn start(
        self,
        store: Client,
        control: &Control,
        proxies: AllProxies,
        credentials: Credentials,
        tasks: &TaskGroup,
    ) {
        let Self { api, webhooks, settings } = self;
        let config_store = control.config_store();
        let configuration = control.connected.configuration();
        let context = Context { api, store, config_store, configuration, proxies, credentials, settings };
        kubernetes::start(context, webhooks, tasks);
    }
}
