//! The Kubernetes cluster of a member.

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use ca::{Issuer, PodAttestor};
use client::Client;
use control::Control;
use kubernetes::{ApiClient, ApiHealth, Context, TokenReviewer};
use member::{Member, ReadinessCheck, VersionReader};
use observe::Observer;
use tasks::TaskGroup;
use tls::Credentials;

use super::{
    Settings, admin_credentials, bind, certificate_log,
    lagging_proxies::all_proxies,
    stateful_set::{LocalPod, StatefulSetPod},
};

/// The flags of `--kubernetes`.
#[derive(Clone, Debug)]
pub struct KubernetesSettings {
    /// The settings of the syncer and the other controllers.
    pub controllers: kubernetes::Settings,
    /// The address of the admission webhooks.
    pub listen_webhooks: SocketAddr,
    /// This server's pod, if it belongs to the servers' `StatefulSet`.
    pub pod: Option<LocalPod>,
}

pub(super) struct KubernetesCluster {
    api: ApiClient,
    api_health: Arc<ApiHealth>,
    webhooks: TcpListener,
    settings: kubernetes::Settings,
    own: Option<Arc<StatefulSetPod>>,
    control_plane: SocketAddr,
}

impl KubernetesCluster {
    /// Reads the kubeconfig, and opens the port of the webhooks. The API server need not be up. `None` without
    /// `--kubernetes`.
    pub(super) async fn open(settings: &Settings) -> anyhow::Result<Option<Self>> {
        let Some(KubernetesSettings { controllers, listen_webhooks, pod }) = &settings.kubernetes else {
            return Ok(None);
        };
        let api = ApiClient::try_default().await.context("--kubernetes: this is no pod, and there is no kubeconfig")?;
        let webhooks = bind(*listen_webhooks, "--listen-webhook-addr")?;
        let own = pod.as_ref().map(|pod| Arc::new(StatefulSetPod::new(api.clone(), &settings.member, pod)));
        let mut control_plane = settings.listen_mesh;
        // Both wildcards accept IPv4, but a connection to `[::]` fails in a pod that has IPv6 disabled.
        if control_plane.ip().is_unspecified() {
            control_plane.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
        }
        Ok(Some(Self { api, api_health: Arc::default(), webhooks, settings: controllers.clone(), own, control_plane }))
    }

    /// The API server, and the namespace of the servers.
    pub(super) fn api(&self) -> (ApiClient, String) {
        (self.api.clone(), self.settings.namespace.clone())
    }

    /// A readiness check that fails while the admission webhooks start, and while only other servers reach the API
    /// server.
    pub(super) fn readiness(&self) -> ReadinessCheck {
        let health = Arc::clone(&self.api_health);
        ReadinessCheck::new(move || health.unready_reason())
    }

    pub(super) fn pod_attestor(&self) -> Arc<dyn PodAttestor> {
        Arc::new(TokenReviewer::new(self.api.clone(), self.settings.namespace.clone()))
    }

    /// Authenticates the pods that join as members. `None` outside the `StatefulSet`, where no pod may join.
    pub(super) fn member_attestor(&self) -> Option<Arc<dyn PodAttestor>> {
        Some(Arc::new(TokenReviewer::of_servers(self.api.clone(), self.own.as_ref()?.pod.namespace.clone())))
    }

    /// Stops the server if it is a pod whose cluster cannot go on. That needs no quorum.
    pub(super) fn supervise(&self, member: &Member, tasks: &TaskGroup) {
        let Some(own) = self.own.clone() else { return };
        let supervise = own.supervise(Client::in_process(member.routes()), member.ca_log());
        let stop = tasks.stop_token().clone();
        tasks.spawn_fallible(
            "stateful-set",
            async move { stop.run_until_cancelled(supervise).await.transpose().map(drop) },
        );
    }

    /// Keeps the administrator's credentials valid, if this server is a pod. `own`: the server's credentials.
    pub(super) fn keep_admin_credentials_renewed(
        &self,
        issuer: &Arc<Issuer>,
        ttl: Duration,
        own: &Credentials,
        tasks: &TaskGroup,
    ) {
        if let Some(StatefulSetPod { pod, .. }) = self.own.as_deref() {
            let keep =
                admin_credentials::keep_renewed(Arc::clone(issuer), ttl, pod.credentials_dir.clone(), own.clone());
            tasks.spawn("admin-credentials", keep);
        }
    }

    /// Keeps the checkpoint in the CA's Secret current, if this server is a pod.
    pub(super) fn save_checkpoints(
        &self,
        store: &Client,
        control: &Control,
        issuer: &Issuer,
        version: VersionReader,
        tasks: &TaskGroup,
    ) {
        let Some(own) = self.own.clone() else { return };
        let store = store.clone();
        let ca_log = issuer.ca_log().clone();
        let configuration = control.connected.configuration();
        tasks.spawn_restarting("checkpoints", move || {
            own.clone().save_checkpoints(store.clone(), ca_log.clone(), configuration.clone(), version.clone())
        });
    }

    /// Starts the controllers. Returns once the store has a complete configuration, which takes time only after a
    /// rebuild.
    pub(super) async fn start(
        self,
        store: Client,
        control: &Control,
        issuer: Arc<Issuer>,
        observer: &Arc<Observer>,
        credentials: Credentials,
        tasks: &TaskGroup,
    ) {
        let Self { api, api_health, webhooks, settings, control_plane, .. } = self;
        let config_store = control.config_store();
        let configuration = control.connected.configuration();
        let context = Context {
            api,
            api_health,
            problem: observer.jobs().kubernetes_error.clone(),
            store: store.clone(),
            config_store,
            configuration,
            proxies: all_proxies(Arc::clone(observer)),
            peers: federation::PeerStatusReader::new(store.clone(), control.federation.clone()),
            credentials,
            ca_log: certificate_log::of(issuer),
            control_plane,
            settings,
        };
        kubernetes::start(context, webhooks, tasks);
        kubernetes::rebuild::finished(&store).await;
    }
}
