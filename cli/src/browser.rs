//! Opens pages in the browser of a desktop.

use std::{
    env,
    process::{Command, Stdio},
};

/// Opens a page, if there is a desktop. Otherwise the user opens the printed URL.
pub(crate) fn open(url: &str) {
    let desktop =
        ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()));
    if desktop {
        let mut opener = Command::new("xdg-open");
        opener.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // The command may not be installed.
        drop(opener.spawn());
    }
}
