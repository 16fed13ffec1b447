// A placeholder. Run UPDATE_PROTO=1 cargo test -p meshstore-proto
#[derive(Clone, PartialEq, Eq, Hash, ::prost::Message)]
pub struct CachingExtAuthz {
    #[prost(bytes = "bytes", tag = "1")]
    pub ext_authz: ::prost::bytes::Bytes,
}
