//! gRPC server reflection, by which tools such as grpcurl call the API without its `.proto` files.
//!
//! - A port lists the public services that it serves. The internal protocols are not described.

use tonic::service::Routes;
use tonic_reflection::server::Builder;

/// The public services of the client port.
pub(super) const CLIENT_PORT: &[&str] = &[
    "etcdserverpb.Auth",
    "etcdserverpb.Cluster",
    "etcdserverpb.KV",
    "etcdserverpb.Lease",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Watch",
    "grpc.health.v1.Health",
    "meshstore.upgrade.v1.Upgrade",
    "v3electionpb.Election",
    "v3lockpb.Lock",
];
/// The public services of the control plane port.
pub(super) const CONTROL_PLANE_PORT: &[&str] = &[
    "istio.v1.auth.IstioCertificateService",
    "meshstore.ca.v1.CertificateAuthority",
    "meshstore.ca.v1.JwtSvids",
    "meshstore.federation.v1.Federation",
    "meshstore.mesh.v1.Explain",
    "meshstore.mesh.v1.Hosts",
    "meshstore.mesh.v1.KeyBrowser",
    "meshstore.mesh.v1.Mesh",
    "meshstore.mesh.v1.Monitoring",
];
/// The size limit of a reflection request. It is small, because a request names one symbol, any client may send it, and
/// the response repeats it.
const REQUEST_BYTES_MAX: usize = 1024;

/// Adds reflection that lists `services`. Many tools still know only its version `v1alpha`.
pub(super) fn add(routes: Routes, services: &[&str]) -> Routes {
    let builder = || {
        let builder = Builder::configure()
            .register_encoded_file_descriptor_set(proto::API_DESCRIPTORS)
            .register_encoded_file_descriptor_set(proto::ETCD_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // Tools need the descriptors of Google's error types to print the details of an error.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET);
        services.iter().copied().fold(builder, Builder::with_service_name)
    };
    let v1 = builder().build_v1().expect("protoc has generated the descriptors");
    let v1alpha = builder().build_v1alpha().expect("protoc has generated the descriptors");
    routes
        .add_service(v1.max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(v1alpha.max_decoding_message_size(REQUEST_BYTES_MAX))
}
