//! The variable that makes a node hold its cluster's upgrade from the start.
//!
//! It isn't a key, because the previous release refuses unknown keys, and must start with the same settings.

use super::ConfigError;
use super::layers::Origin;
use super::program::Program;

/// Reads the variable. A service has none, because it lacks the call that ends a hold.
pub(crate) fn is_wanted(program: Program) -> Result<bool, ConfigError> {
    let name = program.variable("HOLD_UPGRADE");
    let value = std::env::var_os(&name).filter(|value| program == Program::Store && !value.is_empty());
    let Some(value) = value else { return Ok(false) };
    value.to_str().and_then(|text| text.parse().ok()).ok_or_else(|| ConfigError {
        origin: Origin::Environment(name),
        key: "value".to_owned(),
        reason: format!("expected true or false, found {value:?}"),
    })
}
