//! The script that `cargo lab FILE` opens.
//!
//! The page takes a script from its address, which is too long to print. So a short path forwards to it. That path
//! is random, because other users of the machine may have no right to read the file.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::{Value, json};

use crate::engine::Engine;
use crate::guard;

/// Maximum size of the file. Firefox refuses addresses of more than 1 MiB.
const FILE_BYTES_MAX: usize = 512 << 10;

/// A page that forwards to the laboratory with a script.
pub(crate) struct Script {
    /// The path in the page's address.
    pub(crate) path: String,
    pub(crate) html: String,
}

impl Script {
    /// Reads a file, and checks that the engine can open it. The page gets the key to an attached program.
    pub(crate) async fn read(file: &Path, engine: &Engine, key: Option<&str>) -> Result<Script> {
        let (text, script) =
            read_checked(file, engine).await.with_context(|| format!("cannot open {}", file.display()))?;
        ensure!(
            key.is_none() || script["world"] == "exercise",
            "cannot attach a program: {} isn't the script of an exercise",
            file.display()
        );
        let query = key.map(|key| format!("?key={key}")).unwrap_or_default();
        let text = BASE64_URL_SAFE_NO_PAD.encode(text);
        Ok(Script {
            path: format!("/file/{}", guard::new_key()),
            html: format!(
                "<!doctype html><meta http-equiv=\"refresh\" content=\"0; url=/lab/{query}#text={text}\">\n"
            ),
        })
    }
}

async fn read_checked(file: &Path, engine: &Engine) -> Result<(String, Value)> {
    let text = textfile::read(file)?;
    let size = text.len().div_ceil(1024);
    let limit = FILE_BYTES_MAX >> 10;
    ensure!(size <= limit, "it has {size} KiB, and a script may have at most {limit} KiB");
    let request = json!({ "op": "open", "text": text }).to_string();
    let response: Value = serde_json::from_slice(&engine.answer(request.as_bytes()).await?)?;
    if let Some(error) = response["error"].as_str() {
        // The message may quote the file, which must not control the terminal.
        bail!("{}", error.replace(char::is_control, " "));
    }
    Ok((text, response))
}
