//! The files of `examples/bookinfo/`, compiled into the binary.
//!
//! - They are used without changes, except that the Gateway gets the port of `--port`.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::Context;

/// A file's name and text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Example {
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
}

macro_rules! example {
    ($name:literal) => {
        Example { name: $name, text: include_str!(concat!("../../examples/bookinfo/", $name)) }
    };
}

/// The initial configuration of the mesh.
pub(crate) const BASE: [Example; 5] = [
    example!("services.yaml"),
    example!("destination-rules.yaml"),
    example!("gateway.yaml"),
    example!("peer-authentication.yaml"),
    example!("policies/authorization.yaml"),
];
/// Traces, an API product and a grant for the store, which fill the pages of the dashboard.
pub(crate) const SHOWCASE: [Example; 3] =
    [example!("showcase/tracing.yaml"), example!("showcase/api.yaml"), example!("showcase/store.yaml")];
/// All requests to version 1 of every service.
pub(crate) const ALL_V1: Example = example!("routes/all-v1.yaml");
/// 90 % of the requests for reviews to v1, 10 % to v3.
pub(crate) const REVIEWS_90_10: Example = example!("routes/reviews-90-10.yaml");
/// Requests for reviews by user jason to v2, all others to v1.
pub(crate) const REVIEWS_JASON_V2: Example = example!("routes/reviews-jason-v2.yaml");
/// Requests for ratings by user jason are delayed by two seconds.
pub(crate) const RATINGS_DELAY: Example = example!("routes/ratings-delay.yaml");
/// Requests for ratings by user jason fail with status 500.
pub(crate) const RATINGS_ABORT: Example = example!("routes/ratings-abort.yaml");
/// All requests for reviews to v3.
pub(crate) const REVIEWS_V3: Example = example!("routes/reviews-v3.yaml");
/// Two clusters fail over to each other's reviews.
pub(crate) const SHARED_REVIEWS: Example = example!("federation/reviews.yaml");

const ROUTES: [Example; 6] = [ALL_V1, REVIEWS_90_10, REVIEWS_JASON_V2, RATINGS_DELAY, RATINGS_ABORT, REVIEWS_V3];
/// The port in `gateway.yaml`.
const GATEWAY_PORT: &str = "number: 8080";

/// The directory with the written examples.
#[derive(Clone, Debug)]
pub(crate) struct ExamplesDir {
    root: PathBuf,
}

impl ExamplesDir {
    /// Writes all examples below `root`, with the port of `page` in the Gateway.
    pub(crate) fn write(root: &Path, page: SocketAddr) -> anyhow::Result<Self> {
        for example in BASE.iter().chain(&SHOWCASE).chain(&ROUTES).chain([&SHARED_REVIEWS]) {
            let path = root.join(example.name);
            let directory = path.parent().context("an example has a directory")?;
            let text = example.text.replace(GATEWAY_PORT, &format!("number: {}", page.port()));
            let written = fs::create_dir_all(directory).and_then(|()| fs::write(&path, text));
            written.with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(Self { root: root.to_owned() })
    }

    /// Reads an example as it was written.
    pub(crate) fn read(&self, example: Example) -> anyhow::Result<String> {
        let path = self.root.join(example.name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_gets_the_port_of_the_page() {
        let gateway = BASE.iter().find(|example| example.name == "gateway.yaml").unwrap();
        assert_eq!(gateway.text.matches(GATEWAY_PORT).count(), 1);
        let others = BASE.iter().chain(&ROUTES).filter(|example| example.name != "gateway.yaml");
        assert!(others.into_iter().all(|example| !example.text.contains(GATEWAY_PORT)));

        let directory = tempfile::tempdir().unwrap();
        let written = ExamplesDir::write(directory.path(), "127.0.0.1:9999".parse().unwrap()).unwrap();
        let text = written.read(*gateway).unwrap();
        assert!(text.contains("number: 9999") && !text.contains(GATEWAY_PORT), "{text}");
    }
}
