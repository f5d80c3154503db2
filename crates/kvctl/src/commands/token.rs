//! `token`: creates tokens for the access file. It needs no running cluster.

use std::path::PathBuf;

use cmdline::durable;
use security::identity::hash_of_token;
use serde_json::json;

use crate::failure::Failure;
use crate::output::Format;
use crate::{files, output};

/// Subcommands of `token`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Print a random token for a client, and its hash for the access file
    #[command(
        after_help = "Examples:\n  kvctl token create\n  kvctl token create shop.token\n\nThe token has the roles of the \
        user whose `tokens` in the access file list its hash; see docs/how-to/secure.md."
    )]
    Create {
        /// Write the token to this new file, and print only the hash
        file: Option<PathBuf>,
    },
}

pub(crate) fn run(TokenCommand::Create { file }: &TokenCommand, format: Format) -> Result<(), Failure> {
    // The prefix tells a token from a hash, also for programs that search for leaked secrets.
    let token = format!("synod_{}", output::hex(&rand::random::<[u8; 32]>()));
    let hash = hash_of_token(token.as_bytes());
    let (json, text) = match file {
        Some(path) => {
            let created = durable::create_private(path, format!("{token}\n").as_bytes());
            created.map_err(|error| Failure::local(files::shown(path), &error))?;
            (json!({ "hash": hash }), hash)
        }
        // This output is a valid token file.
        None => (json!({ "token": token, "hash": hash }), format!("{token}\n# for the access file: {hash}")),
    };
    if format == Format::Json { output::object(json) } else { output::line(text) }
}
