//! Opens pages in the browser of a desktop.

use std::{
    env, fs, io,
    path::PathBuf,
    process::{Command, Stdio},
};

/// Opens a page, if there is a desktop. Otherwise, or if that fails, the user opens the printed URL.
pub(crate) fn open(url: &str) {
    let is_macos = cfg!(target_os = "macos");
    let desktop = is_macos
        || ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()));
    // Only a URL with parameters, which may hold a token, goes through a redirect file. A browser in a sandbox, such as
    // a snap, may be unable to read that file.
    let target = || if url.contains('=') { write_redirect(url) } else { Ok(url.into()) };
    if desktop && let Ok(target) = target() {
        let mut opener = Command::new(if is_macos { "open" } else { "xdg-open" });
        opener.arg(target).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // An error is ignored, because the opener may not be installed.
        drop(opener.spawn());
    }
}

/// Writes a private file that redirects the browser to `url`. The URL may have a token, and every user of this host can
/// read the arguments of a process. Source: Jupyter.
fn write_redirect(url: &str) -> io::Result<PathBuf> {
    let directory = crate::credentials::state_directory().ok_or(io::ErrorKind::NotFound)?;
    fs::create_dir_all(&directory)?;
    let file = directory.join("open.html");
    let url = url.replace('&', "&amp;").replace('"', "&quot;");
    tls::write_private(
        &file,
        format!(r#"<!doctype html><meta http-equiv="refresh" content="0;url={url}">"#).as_bytes(),
    )?;
    Ok(file)
}
