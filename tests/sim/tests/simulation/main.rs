//! Runs the simulation for many seeds, each in a process of its own.

#[cfg(debug_assertions)]
mod injected_bugs;
mod processes;
mod seeds;
