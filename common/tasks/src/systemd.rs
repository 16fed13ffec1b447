//! Readiness notifications to systemd (`sd_notify`), for units of `Type=notify`.

pub use sd_notify::NotifyState;

/// Reports the state. Without systemd it does nothing.
pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
