//! What a process tells systemd, if that has started it in a unit of `Type=notify`.

pub use sd_notify::NotifyState;

/// Reports the state. Without systemd it does nothing.
pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
