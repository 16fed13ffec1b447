//! Settings of traces.

/// The collector and the sampling rate of traces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceConfig {
    /// `HOST:PORT` of a collector that accepts OTLP over plaintext gRPC. Default `localhost:4317`.
    pub address: String,
    /// The service name in traces. Default `etcd`.
    pub service_name: String,
    /// The id of this member in traces, unique in the cluster. Default none.
    pub instance_id: Option<String>,
    /// The sampling rate, per million calls, if the caller sends no trace context. Default 0.
    pub samples_per_million: u32,
}

impl Default for TraceConfig {
    fn default() -> Self {
        let address = "localhost:4317".to_owned();
        let service_name = "etcd".to_owned();
        Self { address, service_name, instance_id: None, samples_per_million: 0 }
    }
}
