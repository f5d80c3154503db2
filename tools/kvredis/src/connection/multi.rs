//! The commands between `MULTI` and `EXEC`.

use std::sync::Arc;

use crate::commands::{Command, Control, Run};
use crate::limits::{ARGUMENTS_MAX, REQUEST_BYTES_MAX};
use crate::resp::Reply;

#[derive(Default)]
pub(super) struct Multi {
    commands: Vec<Command>,
    arguments: usize,
    bytes: usize,
    pub(super) memory: usize,
    has_failed: bool,
}

impl Multi {
    pub(super) fn queue(&mut self, command: Command) -> Reply {
        if matches!(command.spec.run, Run::Control(verb) if verb != Control::Unwatch) {
            self.fail();
            return Reply::error("ERR Command not allowed inside a transaction");
        }
        if !self.has_failed {
            self.arguments += 1 + command.args.len();
            self.bytes += command.bytes();
            self.memory += command.memory();
            self.commands.push(command);
        }
        if self.bytes > REQUEST_BYTES_MAX || self.arguments > ARGUMENTS_MAX {
            self.fail();
            return Reply::error("ERR a MULTI has at most 64 MiB and 1048576 arguments");
        }
        Reply::status("QUEUED")
    }

    /// Drops the commands, and makes `EXEC` fail.
    pub(super) fn fail(&mut self) {
        *self = Multi { has_failed: true, ..Multi::default() };
    }

    pub(super) fn finish(self) -> Result<Arc<[Command]>, Reply> {
        if self.has_failed {
            return Err(Reply::error("EXECABORT Transaction discarded because of previous errors."));
        }
        Ok(self.commands.into())
    }
}
