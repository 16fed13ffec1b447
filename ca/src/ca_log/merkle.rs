//! The Merkle tree over all entries.
//!
//! - The root hash is computed as in RFC 6962, section 2.1.
//! - The frontier holds the roots of the perfect subtrees, largest first: one for each bit set in the size.

use sha2::{Digest, Sha256};

use crate::codec::{DecodeError, Reader, Writer};

pub(super) type Hash = [u8; 32];

/// A perfect subtree: entries `index << level` up to, but not including, `(index + 1) << level`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subtree {
    /// The number of entries is two to the power of this.
    pub(super) level: u8,
    /// The number of equally large subtrees before it.
    pub(super) index: u64,
}

/// The tree size and the Merkle root hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeHead {
    /// The number of entries.
    pub size: u64,
    /// The root hash. Source: RFC 6962, section 2.1.
    pub root: [u8; 32],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tree {
    size: u64,
    frontier: Vec<Hash>,
}

impl Tree {
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Appends an entry. Returns the subtrees that are complete by it, smallest first: the entry alone, and those that
    /// end with it.
    pub(super) fn append(&mut self, entry: &[u8]) -> Vec<(Subtree, Hash)> {
        let mut hash = leaf(entry);
        let mut complete = vec![(Subtree { level: 0, index: self.size }, hash)];
        // Merge subtrees of equal size, as a binary addition carries through the bits of the size.
        for level in 1..=level(self.size.trailing_ones()) {
            let left = self.frontier.pop().expect("one hash for each bit of the size");
            hash = node(&left, &hash);
            complete.push((Subtree { level, index: self.size >> level }, hash));
        }
        self.frontier.push(hash);
        self.size += 1;
        complete
    }

    /// The perfect subtrees that the tree consists of, largest first.
    pub(super) fn frontier(&self) -> impl Iterator<Item = (Subtree, &Hash)> {
        let bits = (0..u64::BITS).rev().filter(|bit| (self.size >> bit) & 1 == 1);
        bits.map(|bit| Subtree { level: level(bit), index: (self.size >> bit) - 1 }).zip(&self.frontier)
    }

    pub(super) fn head(&self) -> TreeHead {
        let merged = self.frontier.iter().rev().copied().reduce(|right, left| node(&left, &right));
        TreeHead { size: self.size, root: merged.unwrap_or_else(|| Sha256::digest([]).into()) }
    }

    pub(super) fn write(&self, out: &mut Writer) {
        out.u64(self.size);
        for hash in &self.frontier {
            out.array(hash);
        }
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let size = input.u64()?;
        let frontier = (0..size.count_ones()).map(|_| input.array()).collect::<Result<_, _>>()?;
        Ok(Self { size, frontier })
    }
}

fn level(bits: u32) -> u8 {
    u8::try_from(bits).expect("a size has 64 bits")
}

/// The leaf hash of an entry.
pub(crate) fn leaf(entry: &[u8]) -> Hash {
    Sha256::new().chain_update([0]).chain_update(entry).finalize().into()
}

/// The hash of an interior node.
pub(crate) fn node(left: &Hash, right: &Hash) -> Hash {
    Sha256::new().chain_update([1]).chain_update(left).chain_update(right).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 6962's own definition, word for word.
    fn by_definition(entries: &[Vec<u8>]) -> Hash {
        match entries {
            [] => Sha256::digest([]).into(),
            [entry] => Sha256::new().chain_update([0]).chain_update(entry).finalize().into(),
            _ => {
                let split = entries.len().next_power_of_two() / 2;
                node(&by_definition(&entries[..split]), &by_definition(&entries[split..]))
            }
        }
    }

    #[test]
    fn the_frontier_gives_the_root_of_the_rfc() {
        let mut tree = Tree::default();
        let mut entries = Vec::new();
        for number in 0..130_u32 {
            assert_eq!(tree.head(), TreeHead { size: number.into(), root: by_definition(&entries) });
            let entry = number.to_be_bytes().to_vec();
            tree.append(&entry);
            entries.push(entry);
        }
    }

    #[test]
    fn a_tree_round_trips() {
        let mut tree = Tree::default();
        for entry in 0..100_u8 {
            tree.append(&[entry]);
            let mut out = Writer::default();
            tree.write(&mut out);
            let bytes = out.finish();
            let mut input = Reader::new(&bytes, "tree");
            assert_eq!(Tree::read(&mut input), Ok(tree.clone()));
            assert_eq!(input.finish(), Ok(()));
        }
    }
}
