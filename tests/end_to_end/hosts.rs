//! Hosts with addresses of their own, each in a network namespace: the book's manual sidecars, and a mesh that loses
//! processes and hosts under load.

mod failures;
mod game_day;
mod gitea;
mod guide;
mod load;
mod operations;
mod testbed;
