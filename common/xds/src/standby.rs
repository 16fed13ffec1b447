//! The wire format of the standby configuration, and a sidecar's copy of it.
//!
//! The standby configuration has one entry for each host and each workload address of the mesh. An entry holds what
//! on-demand xDS would send for that name. A sidecar keeps the entries compressed, and opens one only when no server
//! responds.
//!
//! - Entries differ in little more than their names. So each is compressed with a preset dictionary, which is a sample
//!   entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::mesh::{StandbyContent, StandbyEntry, StandbyResponse};
use zlib_rs::{Deflate, DeflateFlush, Inflate, InflateFlush, Status};

/// The largest entry before compression, bytes.
const CONTENT_BYTES_MAX: usize = 1 << 20;
/// The defaults of zlib.
const LEVEL: i32 = 6;
const WINDOW_BITS: u8 = 15;

/// Compresses the contents of entries.
pub struct StandbyCompressor<'a> {
    deflate: Deflate,
    dictionary: &'a [u8],
}

impl<'a> StandbyCompressor<'a> {
    /// A compressor allocates some hundred KiB, so reuse it for many entries.
    pub fn new(dictionary: &'a [u8]) -> Self {
        Self { deflate: Deflate::new(LEVEL, false, WINDOW_BITS), dictionary }
    }

    /// The field `content` of an entry. `None` if the content is too large.
    pub fn compress(&mut self, content: &StandbyContent) -> Option<Bytes> {
        let input = Some(content.encode_to_vec()).filter(|input| input.len() <= CONTENT_BYTES_MAX)?;
        let mut output = vec![0; zlib_rs::compress_bound(input.len())];
        self.deflate.reset();
        self.deflate.set_dictionary(self.dictionary).ok()?;
        let status = self.deflate.compress(&input, &mut output, DeflateFlush::Finish).ok()?;
        let written = usize::try_from(self.deflate.total_out()).ok()?;
        (status == Status::StreamEnd).then(|| Bytes::copy_from_slice(&output[..written]))
    }
}

/// A sidecar's copy of the standby configuration.
#[derive(Debug, Default)]
pub struct StandbyEntries {
    dictionary: Vec<u8>,
    entries: BTreeMap<Box<str>, Entry>,
    digest: u64,
}

/// The aliases and the compressed content.
type Entry = (Box<str>, Box<[u8]>);

impl StandbyEntries {
    /// Applies a response of the control plane, or the result of [`Self::to_response`].
    pub fn apply(&mut self, response: StandbyResponse) {
        if !response.dictionary.is_empty() {
            *self = Self { dictionary: response.dictionary.to_vec(), ..Self::default() };
        }
        for name in response.removed {
            self.entries.remove(name.as_str());
        }
        // The contents are copied, since each would keep the buffer of its whole response in memory.
        let entries = response.entries.into_iter();
        self.entries.extend(entries.map(|entry| (entry.name.into(), (entry.aliases.into(), (*entry.content).into()))));
        self.digest = response.digest;
    }

    /// All entries as one response.
    pub fn to_response(&self) -> StandbyResponse {
        let entries = self.entries.iter().map(|(name, (aliases, content))| StandbyEntry {
            name: name.to_string(),
            aliases: aliases.to_string(),
            content: content.to_vec().into(),
        });
        let dictionary = self.dictionary.clone().into();
        StandbyResponse { dictionary, entries: entries.collect(), removed: Vec::new(), digest: self.digest }
    }

    /// Identifies these entries to the control plane.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of hosts and addresses.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is an entry for a name that a workload calls.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// The route table for a name that a workload calls, with all clusters and endpoints that the table refers to.
    pub fn open(&self, name: &str) -> Option<StandbyContent> {
        let mut content = self.decompress(self.find(name)?)?;
        for reference in std::mem::take(&mut content.references) {
            let other = self.entries.get(reference.as_str()).and_then(|(_, other)| self.decompress(other));
            let StandbyContent { clusters, endpoints, .. } = other.unwrap_or_default();
            content.clusters.extend(clusters);
            content.endpoints.extend(endpoints);
        }
        Some(content)
    }

    /// An alias of several entries finds none, because only the control plane knows which of them wins.
    fn find(&self, name: &str) -> Option<&[u8]> {
        if let Some((_, content)) = self.entries.get(name) {
            return Some(content);
        }
        let mut found = self.entries.values().filter(|(aliases, _)| aliases.split(' ').any(|alias| alias == name));
        found.next().filter(|_| found.next().is_none()).map(|(_, content)| &**content)
    }

    fn decompress(&self, compressed: &[u8]) -> Option<StandbyContent> {
        let mut inflate = Inflate::new(false, WINDOW_BITS);
        inflate.set_dictionary(&self.dictionary).ok()?;
        let mut output = vec![0; CONTENT_BYTES_MAX];
        let status = inflate.decompress(compressed, &mut output, InflateFlush::Finish).ok()?;
        let written = usize::try_from(inflate.total_out()).ok().filter(|_| status == Status::StreamEnd)?;
        StandbyContent::decode(&output[..written]).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DICTIONARY: &[u8] = b"a sample";

    fn entry(name: &str, aliases: &str, references: &[&str]) -> StandbyEntry {
        let content = StandbyContent {
            table: name.to_owned().into(),
            references: references.iter().map(|&name| name.to_owned()).collect(),
            clusters: vec![name.to_owned().into()],
            endpoints: Vec::new(),
        };
        let content = StandbyCompressor::new(DICTIONARY).compress(&content).unwrap();
        StandbyEntry { name: name.to_owned(), aliases: aliases.to_owned(), content }
    }

    fn entries(entries: Vec<StandbyEntry>) -> StandbyEntries {
        let mut all = StandbyEntries::default();
        all.apply(StandbyResponse { dictionary: DICTIONARY.into(), entries, ..StandbyResponse::default() });
        all
    }

    #[test]
    fn a_name_has_precedence_over_an_alias_and_an_ambiguous_alias_finds_nothing() {
        let all = entries(vec![entry("a", "b short shared", &["b", "missing"]), entry("b", "shared", &[])]);
        let tables = ["a", "short", "b", "shared", "unknown"].map(|name| all.open(name).map(|content| content.table));
        assert_eq!(tables, [Some("a".into()), Some("a".into()), Some("b".into()), None, None]);
        assert_eq!(all.open("a").unwrap().clusters, ["a", "b"]);
    }

    #[test]
    fn a_damaged_entry_is_not_opened() {
        let mut truncated = entry("a", "", &[]);
        truncated.content.truncate(3);
        assert_eq!(entries(vec![truncated]).open("a"), None);
    }
}
