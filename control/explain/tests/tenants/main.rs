//! Searches generated configurations for a way in which one tenant can touch another.
//!
//! Each case compiles a small mesh for one shared proxy, and evaluates requests as `meshstore mesh explain` does. The
//! property of [`secrets`] compiles the tenant's own proxies instead. The grammars in `data/` say what the tenants
//! write. `PROPTEST_CASES` sets the number of configurations for each property.
//!
//! - The tests state who owns each host and which grants exist. They never ask the compiler.
//! - Each document is valid by itself. Conflicts and missing references stay, because Kubernetes admits them.
//! - Only the built-in proxy is compiled, and always from scratch.

mod confinement;
mod cost;
mod costly_regexes;
mod coverage;
mod failing_closed;
mod grammar;
mod isolation;
mod proxy;
mod same_verdict;
mod search;
mod secrets;
mod world;
