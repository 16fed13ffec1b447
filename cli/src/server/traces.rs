//! The flags for traces.

use clap::builder::{BoolishValueParser, RangedU64ValueParser};
use http::uri::Authority;
use member::TraceConfig;

use super::renamed_variable;

/// Flags for traces of client requests.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Traces")]
pub(super) struct TraceFlags {
    /// Send traces of client requests to an OpenTelemetry collector [default: false]
    #[arg(long, value_name = "BOOL", alias = "experimental-enable-distributed-tracing",
        env = renamed_variable("enable-distributed-tracing"), value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    enable_distributed_tracing: Option<bool>,
    /// Address of the collector, for OTLP over gRPC in plaintext [default: localhost:4317]
    #[arg(long, value_name = "HOST:PORT", alias = "experimental-distributed-tracing-address",
        env = renamed_variable("distributed-tracing-address"), value_parser = address)]
    distributed_tracing_address: Option<String>,
    /// Service name in traces [default: etcd]
    #[arg(long, value_name = "NAME", alias = "experimental-distributed-tracing-service-name",
        env = renamed_variable("distributed-tracing-service-name"))]
    distributed_tracing_service_name: Option<String>,
    /// Instance ID of this member in traces, unique in the cluster
    #[arg(long, value_name = "ID", alias = "experimental-distributed-tracing-instance-id",
        env = renamed_variable("distributed-tracing-instance-id"))]
    distributed_tracing_instance_id: Option<String>,
    /// Sampling rate per million, for requests without a trace context [default: 0]
    #[arg(long, value_name = "COUNT", alias = "experimental-distributed-tracing-sampling-rate",
        env = renamed_variable("distributed-tracing-sampling-rate"),
        value_parser = RangedU64ValueParser::<u32>::new().range(0..=1_000_000))]
    distributed_tracing_sampling_rate: Option<u32>,
}

/// Parses HOST:PORT.
fn address(text: &str) -> Result<String, String> {
    let authority = text.parse::<Authority>().ok().filter(|authority| authority.port_u16().is_some());
    authority.map(|authority| authority.to_string()).ok_or_else(|| "write it as HOST:PORT".to_owned())
}

impl TraceFlags {
    /// Resolves the flags. `None` if no traces are sent.
    pub(super) fn resolve(self) -> Option<TraceConfig> {
        let default = TraceConfig::default();
        self.enable_distributed_tracing.unwrap_or_default().then(|| TraceConfig {
            address: self.distributed_tracing_address.unwrap_or(default.address),
            service_name: self.distributed_tracing_service_name.unwrap_or(default.service_name),
            instance_id: self.distributed_tracing_instance_id,
            samples_per_million: self.distributed_tracing_sampling_rate.unwrap_or(default.samples_per_million),
        })
    }
}
