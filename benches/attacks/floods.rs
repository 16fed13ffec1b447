//! Floods our gateway, and nginx within the same limits.

use std::{fs, time::Duration};

use crate::{attackers::Flood, gateway::Target, percentiles};

pub(crate) async fn run(floods: &[Flood], time: Duration) -> anyhow::Result<()> {
    println!("{:22} {:10} {:>16} {:>20} {:>10}", "flood", "gateway", "errors", "ms, p50 / p99", "peak MiB");
    for flood in floods {
        for name in ["meshstore", "nginx"] {
            let mut target = Target::new().map_err(anyhow::Error::msg)?;
            let _mesh = if name == "nginx" {
                start_nginx(&mut target).await?;
                None
            } else {
                Some(target.start_meshstore().await)
            };
            let damage = target.attack(*flood, time).await;
            let errors = format!("{} of {}", damage.errors, damage.latencies.len());
            let peak = damage.peak_mib.map_or_else(|| "killed".to_owned(), |mib| mib.to_string());
            println!(
                "{:22} {name:10} {errors:>16} {:>20} {peak:>10}",
                format!("{flood:?}"),
                percentiles(damage.latencies)
            );
        }
    }
    Ok(())
}

/// Starts nginx as one process with its defaults, so it buffers a body in a file before it connects to the backend.
async fn start_nginx(target: &mut Target) -> anyhow::Result<()> {
    let Target { http1, http2, stalled, healthy, dir, .. } = &*target;
    let server = |host, backend| {
        format!(
            "server {{ listen {http1}; listen {http2} http2; server_name {host}; location / {{ proxy_pass http://{backend}; }} }}"
        )
    };
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log /dev/null emerg; events {{ worker_connections 4096; }}
         http {{ access_log off; client_body_temp_path bodies; {} {} }}",
        server("stalled.test", stalled), server("healthy.test", healthy),
    );
    fs::write(dir.path().join("nginx.conf"), config)?;
    target.start(&format!("/usr/sbin/nginx -p {} -c nginx.conf", dir.path().display())).await;
    Ok(())
}
