//! Tests single rules of a replica. The test plays all other nodes, so it reaches a rare case in a few steps.
//! `docs/contributing/mutation.md` explains how to find rules that lack a test.

mod acceptor;
mod candidate;
mod leader;
mod learner;
mod membership;
mod probe;
mod reader;
mod transfer;
