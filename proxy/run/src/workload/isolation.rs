//! When an application may run without its own namespaces.

/// How an application's connections reach its proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum CaptureMode {
    /// By a network namespace, or by proxy variables where this system allows none; with --port, only if --server is on
    /// loopback
    Auto,
    /// By a network namespace
    Namespace,
    /// By the environment variables `http_proxy` and `https_proxy`, which the application has to honor
    ProxyVariables,
}

/// What decides whether an application gets its own namespaces.
#[derive(Clone, Copy, Debug)]
pub struct IsolationRequest {
    /// What the user has asked for.
    pub mode: CaptureMode,
    /// A setting works only with namespaces: hidden paths, or waiting for a daemon.
    pub needs_namespaces: bool,
    /// The application serves on TCP ports.
    pub has_ports: bool,
    /// The control plane is on loopback, and the workload has no address for other hosts.
    pub is_single_host: bool,
}

/// Whether an application gets its own namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// The application does not start without its own namespaces.
    Required,
    /// The application gets proxy variables if this system allows no namespaces.
    Preferred,
    /// The application gets proxy variables, and no namespaces.
    Disabled,
}

impl IsolationRequest {
    /// `None` if the mode rules out the namespaces that a setting needs.
    pub fn decide(self) -> Option<Isolation> {
        let Self { mode, needs_namespaces, has_ports, is_single_host } = self;
        match mode {
            CaptureMode::ProxyVariables => (!needs_namespaces).then_some(Isolation::Disabled),
            // Without namespaces, callers could bypass a server's policies. So a server falls back to proxy variables
            // only in a trial mesh on one host.
            CaptureMode::Auto if !needs_namespaces && (!has_ports || is_single_host) => Some(Isolation::Preferred),
            CaptureMode::Auto | CaptureMode::Namespace => Some(Isolation::Required),
        }
    }
}
