//! An interval tree: finds all intervals that contain a key.
//!
//! Owns: key intervals with their subscribers.
//!
//! - A lookup takes logarithmic time for each interval found, however they overlap.
//! - A node's `max_end` is the greatest end of all intervals in its subtree.
//! - The tree is a treap: a search tree by interval, and a heap by a keyed hash. So clients cannot unbalance it.

use std::{
    collections::{BTreeSet, hash_map::RandomState},
    hash::BuildHasher,
};

use crate::key_set::{End, Interval};

#[derive(Debug)]
pub(super) struct IntervalTree<T> {
    root: Tree<T>,
    hasher: RandomState,
}

type Tree<T> = Option<Box<Node<T>>>;

#[derive(Debug)]
struct Node<T> {
    interval: Interval,
    subscribers: BTreeSet<T>,
    priority: u64,
    max_end: End,
    left: Tree<T>,
    right: Tree<T>,
}

impl<T> Default for IntervalTree<T> {
    fn default() -> Self {
        Self { root: None, hasher: RandomState::new() }
    }
}

impl<T: Ord + Copy> IntervalTree<T> {
    /// Adds a subscriber. Returns whether the interval had none before.
    pub(super) fn insert(&mut self, interval: Interval, subscriber: T) -> bool {
        if let Some(node) = find(&mut self.root, &interval) {
            node.subscribers.insert(subscriber);
            return false;
        }
        let priority = self.hasher.hash_one(&interval);
        let (less, more) = split(self.root.take(), &interval);
        let max_end = interval.end.clone();
        let node =
            Node { interval, subscribers: BTreeSet::from([subscriber]), priority, max_end, left: None, right: None };
        self.root = merge(merge(less, Some(Box::new(node))), more);
        true
    }

    /// Removes a subscriber. Returns whether the interval has none left.
    pub(super) fn remove(&mut self, interval: &Interval, subscriber: T) -> bool {
        let Some(node) = find(&mut self.root, interval) else { return false };
        if !node.subscribers.remove(&subscriber) || !node.subscribers.is_empty() {
            return false;
        }
        self.root = without(self.root.take(), interval);
        true
    }

    /// Calls `visit` for the subscribers of all intervals that contain `key`.
    pub(super) fn stab(&self, key: &[u8], visit: &mut impl FnMut(T)) {
        stab(self.root.as_deref(), key, visit);
    }

    /// All intervals in order.
    pub(super) fn all(&self) -> Vec<Interval> {
        let mut all = Vec::new();
        walk(self.root.as_deref(), &mut |interval| all.push(interval.clone()));
        all
    }
}

impl<T> Node<T> {
    /// Recomputes `max_end` after a child changed.
    fn with_max_end(mut self: Box<Self>) -> Box<Self> {
        let children = [&self.left, &self.right].into_iter().flatten().map(|child| &child.max_end);
        self.max_end = children.chain([&self.interval.end]).max().cloned().unwrap_or(End::Open);
        self
    }
}

fn find<'a, T>(tree: &'a mut Tree<T>, interval: &Interval) -> Option<&'a mut Node<T>> {
    let mut tree = tree;
    loop {
        let node = tree.as_mut()?;
        match interval.cmp(&node.interval) {
            std::cmp::Ordering::Less => tree = &mut node.left,
            std::cmp::Ordering::Greater => tree = &mut node.right,
            std::cmp::Ordering::Equal => return Some(node),
        }
    }
}

/// Splits a tree into the intervals below `at` and the others.
fn split<T>(tree: Tree<T>, at: &Interval) -> (Tree<T>, Tree<T>) {
    let Some(mut node) = tree else { return (None, None) };
    if node.interval < *at {
        let (less, more) = split(node.right.take(), at);
        node.right = less;
        (Some(node.with_max_end()), more)
    } else {
        let (less, more) = split(node.left.take(), at);
        node.left = more;
        (less, Some(node.with_max_end()))
    }
}

/// Merges two trees. All intervals of `less` are below those of `more`.
fn merge<T>(less: Tree<T>, more: Tree<T>) -> Tree<T> {
    match (less, more) {
        (None, tree) | (tree, None) => tree,
        (Some(mut less), Some(more)) if less.priority >= more.priority => {
            less.right = merge(less.right.take(), Some(more));
            Some(less.with_max_end())
        }
        (less, Some(mut more)) => {
            more.left = merge(less, more.left.take());
            Some(more.with_max_end())
        }
    }
}

fn without<T>(tree: Tree<T>, interval: &Interval) -> Tree<T> {
    let mut node = tree?;
    match interval.cmp(&node.interval) {
        std::cmp::Ordering::Less => node.left = without(node.left.take(), interval),
        std::cmp::Ordering::Greater => node.right = without(node.right.take(), interval),
        std::cmp::Ordering::Equal => return merge(node.left.take(), node.right.take()),
    }
    Some(node.with_max_end())
}

fn stab<T: Copy>(node: Option<&Node<T>>, key: &[u8], visit: &mut impl FnMut(T)) {
    let Some(node) = node.filter(|node| node.max_end.is_after(key)) else { return };
    stab(node.left.as_deref(), key, visit);
    let Interval { start, end } = &node.interval;
    if &start[..] <= key {
        if end.is_after(key) {
            node.subscribers.iter().copied().for_each(&mut *visit);
        }
        stab(node.right.as_deref(), key, visit);
    }
}

fn walk<T>(node: Option<&Node<T>>, visit: &mut impl FnMut(&Interval)) {
    if let Some(node) = node {
        walk(node.left.as_deref(), visit);
        visit(&node.interval);
        walk(node.right.as_deref(), visit);
    }
}
