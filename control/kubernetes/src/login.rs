//! Gives the user of a kubeconfig the access that RBAC gives it, without making it an administrator.
//!
//! Such a user cannot port-forward to a server, because the pod's client port trusts loopback. So it reaches the port
//! of the webhooks through the API server's service proxy, which does not pass on who the user is:
//!
//! 1. The command creates a `CertificateSigningRequest`. The API server writes the user's name and groups into it,
//!    whichever way the user has authenticated. The user's own credential never reaches the mesh.
//! 2. The command tells a server the name of that object. The server reads it, asks the API server what the user may
//!    do, and issues the certificate.
//! 3. The command opens tunnels to the control plane port, and uses mutual TLS inside them.

mod client;
mod rbac;
mod server;

pub use self::rbac::is_granted;
pub(crate) use self::{client::LoginClient, server::LoginServer};

/// The `signerName` of the requests. No controller of Kubernetes signs for it.
const SIGNER: &str = "meshstore.io/login";
/// The path at which a user gets a certificate. The name of the `CertificateSigningRequest` follows.
const CERTIFICATE_PATH: &str = "/login/certificate/";
const TUNNEL_PATH: &str = "/login/tunnel";
/// The header of a tunnel's request with the serial number of the user's certificate.
const SERIAL_HEADER: &str = "x-meshstore-serial";
/// The value of the header `Upgrade`.
const TUNNEL_PROTOCOL: &str = "meshstore-tunnel";
