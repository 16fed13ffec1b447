//! Runs every command in the `sh` blocks of the book's pages about servers and the store.
//!
//! - All hosts are this machine. So addresses in the commands become loopback addresses, and environment variables set
//!   the default ports. Nothing else in a command is changed.
//! - These tests create the situations that the page assumes: an etcd to move from, a full store, different data on a
//!   member, a lost host.

mod cluster;
mod commands;
mod member;
mod store;
mod testbed;

use self::commands::Commands;
use crate::book::page;

#[tokio::test(flavor = "multi_thread")]
async fn every_command_of_a_single_server_works() {
    let mut book = Commands::of_a_single_server();
    member::follow(&mut book).await;
    book.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_of_a_cluster_works() {
    let mut book = Commands::of_a_cluster();
    cluster::follow(&mut book).await;
    book.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_of_the_store_works() {
    let mut book = Commands::of(&[page("start/store.md")]);
    store::follow(&mut book).await;
    book.end();
}
