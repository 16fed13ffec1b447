//! `meshstore demo`: runs Istio's Bookinfo sample on loopback. `--tour` sends traffic through it and checks the
//! results.
//!
//! Owns: the demo's processes, its files, and its output.
//!
//! - All processes are this same binary. The demo uses only public command lines, the public API, and the files of
//!   `examples/`.
//! - No child process outlives the demo, however it exits: see [`tasks::exit_with_parent`].

mod admin_client;
mod apps;
mod background_traffic;
mod bookinfo;
mod examples;
mod http;
mod processes;
mod terminal;
mod topology;

mod command_lines;
mod process;
mod tour;
mod two_clusters;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context, bail};
use tokio::signal::unix::{SignalKind, signal};

use self::{bookinfo::Bookinfo, terminal::Terminal};

/// Runs a demo mesh on this machine: a server, a gateway, and Istio's Bookinfo services with their sidecars
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(
    after_help = "Examples: serve the page until Ctrl-C; run the tour and exit; let one cluster fail over to another
  meshstore demo
  meshstore demo --tour --port 0
  meshstore demo --clusters 2"
)]
pub struct Args {
    #[command(subcommand)]
    command: Option<DemoCommand>,
    /// Port of the web page on 127.0.0.1; 0 for any free port
    #[arg(long, default_value_t = 8080)]
    port: u16,
    /// Send traffic through the steps of the tour, print the results, and exit; exit code 1 if a step failed
    #[arg(long)]
    tour: bool,
    /// With 2: federate two clusters, and kill the reviews of one under traffic
    #[arg(long, value_name = "1|2", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    clusters: u8,
    /// Do not open the dashboard in a browser
    #[arg(long)]
    no_open: bool,
    /// Do not generate traffic to the page
    #[arg(long)]
    no_traffic: bool,
    /// New or empty directory for data, credentials and logs, which is kept [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Shows the dashboard, unless `--no-open` is given.
    #[arg(skip)]
    open: Option<fn(&str)>,
}

/// The hidden subcommands by which the demo starts its own child processes.
#[derive(Debug, clap::Subcommand)]
enum DemoCommand {
    /// Runs one of the Bookinfo apps
    #[command(hide = true)]
    App(apps::Args),
}

/// Runs the demo, or one of its apps. `open` shows a URL in a browser.
///
/// # Errors
/// If a process did not start or exited unexpectedly, or a step of the tour failed.
pub async fn run(args: Args, open: fn(&str)) -> anyhow::Result<()> {
    match args.command {
        Some(DemoCommand::App(app)) => apps::run(app).await,
        None => demo(Args { open: (!args.no_open).then_some(open), ..args }).await,
    }
}

async fn demo(args: Args) -> anyhow::Result<()> {
    let terminal = Terminal::stdout();
    let directory = WorkDir::open(args.dir.clone())?;
    terminal.heading("meshstore demo: Bookinfo on loopback");
    terminal.line(&format!("  files in {}", directory.path().display()));
    let result = match args.clusters {
        1 => one_cluster(directory.path(), terminal, &args).await,
        _ => two_clusters::run(directory.path(), terminal, &args).await,
    };
    result.inspect_err(|_| directory.keep(terminal))
}

async fn one_cluster(root: &Path, terminal: Terminal, args: &Args) -> anyhow::Result<()> {
    let page = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let mut bookinfo = Bookinfo::prepare(root, page, None).await?;

    let result = tokio::select! {
        result = show(&mut bookinfo, terminal, args) => result,
        () = stop_signal()? => Ok(()),
    };
    let since = Instant::now();
    let stopped = bookinfo.stop().await;
    terminal.done("all processes stopped", since);
    result.and(stopped)
}

/// Starts the mesh, then runs the tour or waits.
async fn show(bookinfo: &mut Bookinfo, terminal: Terminal, args: &Args) -> anyhow::Result<()> {
    bookinfo.start(terminal).await?;
    if args.tour {
        return tour::run(bookinfo, terminal).await;
    }
    let api_keys = bookinfo.add_showcase().await?;
    print_dashboard(&sign_in_link(bookinfo).await?, terminal, !args.no_traffic);
    print_suggestions(bookinfo, terminal)?;
    if let Some(open) = args.open {
        open(&sign_in_link(bookinfo).await?);
    }
    tokio::select! {
        exited = background_traffic::run(bookinfo.topology.clone(), api_keys), if !args.no_traffic => exited,
        exited = report_exits(bookinfo, terminal) => exited,
    }
}

/// Reports each app or proxy that exits, and fails only if the server does. Users may kill processes to see what the
/// dashboard says.
async fn report_exits(bookinfo: &mut Bookinfo, terminal: Terminal) -> anyhow::Result<()> {
    loop {
        let name = bookinfo.next_exit().await?;
        terminal.line(&format!("  {name} was stopped: look at the service graph"));
    }
}

/// Completes on SIGTERM or Ctrl-C.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

fn page_url(bookinfo: &Bookinfo) -> String {
    format!("http://{}/productpage", bookinfo.topology.page)
}

/// A link to the dashboard that signs one browser in as the administrator. Later uses of it are anonymous.
async fn sign_in_link(bookinfo: &Bookinfo) -> anyhow::Result<String> {
    let command = command_lines::administration(&bookinfo.dir, &bookinfo.topology, &["dashboard", "--no-open"]);
    Ok(command.run().await?.trim().to_owned())
}

fn print_dashboard(link: &str, terminal: Terminal, has_traffic: bool) {
    terminal.heading(link);
    terminal.line("  The dashboard: the service graph, with request rates, latencies and errors.");
    if has_traffic {
        terminal.line("  A load generator uses the page below, its API and the store; --no-traffic turns it off.");
    }
}

/// Prints the page's address, and commands to try.
fn print_suggestions(bookinfo: &Bookinfo, terminal: Terminal) -> anyhow::Result<()> {
    let topology = &bookinfo.topology;
    let dir = &bookinfo.dir;
    let apply = |file: &str| format!("./meshstore mesh apply -f bookinfo/routes/{file}");
    terminal.heading(&page_url(bookinfo));
    terminal.line("  Reload the page: the reviews have no stars (v1), black stars (v2) or red stars (v3).");
    terminal.heading("Try");
    for (what, command) in [
        ("in another terminal, go to the demo's directory", dir.write_cli(topology.mesh)?),
        ("sign in to the dashboard again, as the administrator", "./meshstore dashboard".to_owned()),
        ("show the service graph", "./meshstore mesh graph".to_owned()),
        ("route all requests to v1", apply("all-v1.yaml")),
        ("route 10 % of the reviews to v3", apply("reviews-90-10.yaml")),
        ("route user jason to v2: sign in as jason", apply("reviews-jason-v2.yaml")),
        ("fail the ratings for jason, and find the cause in the dashboard", apply("ratings-abort.yaml")),
        ("delay the ratings for jason by two seconds", apply("ratings-delay.yaml")),
        ("list the mesh's keys", format!("./meshstore get --server {} --prefix --keys-only /mesh/", topology.etcd)),
    ] {
        terminal.line(&format!("  {what}\n    {command}", what = terminal.bold(what)));
    }
    terminal.heading("Look");
    terminal.line(&format!("  logs and access logs  {}", dir.logs().display()));
    for pod in &topology.pods {
        terminal.line(&format!("  {:<21} http://{}/metrics", format!("{} metrics", pod.workload.name()), pod.admin));
    }
    terminal.line("\n  Press Ctrl-C to stop.");
    Ok(())
}

/// The directory of the demo's files.
#[derive(Debug)]
enum WorkDir {
    /// A temporary directory, which is removed when dropped.
    Temporary(tempfile::TempDir),
    /// The directory of `--dir`, which is kept.
    Given(PathBuf),
}

impl WorkDir {
    fn open(given: Option<PathBuf>) -> anyhow::Result<Self> {
        let Some(path) = given else {
            let directory = tempfile::Builder::new().prefix("meshstore-demo-").tempdir();
            return Ok(Self::Temporary(directory.context("cannot create a temporary directory")?));
        };
        fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let mut entries = fs::read_dir(&path).with_context(|| format!("cannot read {}", path.display()))?;
        if entries.next().is_some() {
            bail!("--dir: {} is not empty; give a new or empty directory", path.display());
        }
        Ok(Self::Given(path.canonicalize().with_context(|| format!("cannot read {}", path.display()))?))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Temporary(directory) => directory.path(),
            Self::Given(path) => path,
        }
    }

    /// Keeps the files, to look into a failure.
    fn keep(self, terminal: Terminal) {
        let path = match self {
            Self::Temporary(directory) => directory.keep(),
            Self::Given(path) => path,
        };
        terminal.line(&format!("  files are kept in {}", path.display()));
    }
}
