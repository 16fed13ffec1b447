//! A file on each member, with one OTLP message per line (JSON Lines). OpenTelemetry's collectors read such files.
//!
//! - The file is opened for each batch, so that it can be renamed at any time.
//! - It shares a disk with the store. So a full file is rotated to `NAME.1`, which replaces the one before.
//! - It is below the member's own directory: permission to change the mesh must not allow writing other files of the
//!   host.

use std::{
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Component, Path, PathBuf},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;

use super::{
    exporter::{ExportAck, ExportError, Exporter, SettingsError, Signal, TelemetryData},
    messages,
};

/// The size at which a file is rotated.
const FILE_BYTES_MAX: u64 = 100 << 20;

pub(super) struct File(PathBuf);

impl File {
    /// `path`: relative to `directory`.
    pub(super) fn new(directory: &Path, path: &Path) -> Result<Self, SettingsError> {
        let mut parts = path.components().peekable();
        if parts.peek().is_none() || !parts.all(|part| matches!(part, Component::Normal(_))) {
            return Err(SettingsError::Path { path: path.to_owned(), directory: directory.to_owned() });
        }
        Ok(Self(directory.join(path)))
    }
}

impl Exporter for File {
    fn encode(&self, data: &TelemetryData<'_>) -> Option<Bytes> {
        match data {
            TelemetryData::Traces(spans) => line(spans),
            TelemetryData::Metrics(metrics) => line(&messages::metrics(metrics)),
            TelemetryData::Logs(logs) => line(logs),
        }
    }

    fn send(&self, _signal: Signal, batch: Bytes) -> BoxFuture<'_, Result<ExportAck, ExportError>> {
        let path = self.0.clone();
        Box::pin(async move {
            let written = tokio::task::spawn_blocking(move || {
                append(&path, &batch).map_err(|error| format!("cannot write {}: {error}", path.display()))
            });
            match written.await {
                Ok(Ok(())) => Ok(ExportAck::default()),
                Ok(Err(error)) => Err(ExportError::Retryable(error)),
                Err(error) => Err(ExportError::Retryable(error.to_string())),
            }
        })
    }
}

fn line(message: &impl Serialize) -> Option<Bytes> {
    let mut line = serde_json::to_vec(message).ok()?;
    line.push(b'\n');
    Some(line.into())
}

/// Appends atomically.
fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    if path.metadata().is_ok_and(|file| file.len() + lines.len() as u64 > FILE_BYTES_MAX) {
        std::fs::rename(path, path.with_added_extension("1"))?;
    }
    let mut file = std::fs::OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    let written = file.write_all(lines);
    if written.is_err() {
        file.set_len(length)?;
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_rotated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("spans.json");
        std::fs::File::create(&path).and_then(|file| file.set_len(FILE_BYTES_MAX - 2)).expect("sparse");
        for line in ["a\n", "b\n"] {
            append(&path, line.as_bytes()).expect("written");
        }
        let length = |name| dir.path().join(name).metadata().expect("a file").len();
        assert_eq!(["spans.json", "spans.json.1"].map(length), [2, FILE_BYTES_MAX]);
    }
}
