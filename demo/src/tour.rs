//! The tour: runs the steps of Istio's Bookinfo tour with real traffic, and checks the results.
//!
//! - Each step is a row of the final table, with its expected and its measured result.
//! - A step with a wrong result fails, and the tour continues. An error that prevents a measurement aborts the tour.

mod api_keys;
mod authorization;
mod edge;
mod failover;
mod incident;
mod load_generator;
mod metrics;
mod mutual_tls;
mod propagation;
mod report;
mod restart;
mod revocation;
mod rotation;
mod routes;
mod traffic;

use self::{load_generator::LoadGenerator, report::Report};
use super::{bookinfo::Bookinfo, terminal::Terminal};

/// Runs all steps, and prints the table.
///
/// # Errors
/// If a step failed, or could not be measured.
pub(crate) async fn run(bookinfo: &mut Bookinfo, terminal: Terminal) -> anyhow::Result<()> {
    terminal.heading("The tour");
    let load = LoadGenerator::new(bookinfo.topology.page);
    let mut report = Report::new(terminal);
    let jason = load.sign_in_as_jason().await?;

    report.add(routes::all_v1(bookinfo, &load).await?);
    report.add(routes::split(bookinfo, &load).await?);
    report.add(routes::by_user(bookinfo, &load, &jason).await?);
    report.add(routes::abort(bookinfo, &load, &jason).await?);
    report.add(routes::delay(bookinfo, &load, &jason).await?);
    report.add(mutual_tls::identities(bookinfo).await?);
    report.add(mutual_tls::plaintext_rejected(bookinfo).await?);
    report.add(authorization::unauthorized_denied(bookinfo).await?);
    // This step must run before the next one, after which the product API needs a JWT.
    report.add(api_keys::limited_by_plan(bookinfo).await?);
    report.add(edge::jwt_required(bookinfo).await?);
    report.add(edge::https(bookinfo).await?);
    report.add(rotation::under_traffic(bookinfo, &load).await?);
    report.add(revocation::under_traffic(bookinfo, &load).await?);
    report.add(restart::under_traffic(bookinfo, &load).await?);
    report.add(incident::rolled_back(bookinfo).await?);
    report.conclude()
}

/// The tour of two clusters, as users of the east see it.
///
/// # Errors
/// As for [`run`].
pub(crate) async fn fail_over(east: &mut Bookinfo, terminal: Terminal) -> anyhow::Result<()> {
    terminal.heading("Failover");
    let load = LoadGenerator::new(east.topology.page);
    let mut report = Report::new(terminal);
    report.add(failover::local_first(&load).await);
    report.add(failover::killed(east, &load).await?);
    report.add(failover::fail_back(east, &load).await?);
    report.conclude()
}
