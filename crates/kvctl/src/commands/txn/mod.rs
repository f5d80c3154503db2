//! `txn`: runs a transaction, or lists those in progress.

mod doubts;
mod script;
mod show;

use std::path::PathBuf;

use connections::context::Context;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tokio::io::AsyncReadExt as _;

use client::Transaction;

use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::{self, message};
pub(crate) use script::HELP;
use script::{Block, Script};

/// Maximum size of the text. It has room for the data of the largest transaction and for its keywords.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// Arguments of `txn`.
#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct TxnArgs {
    #[command(subcommand)]
    command: Option<TxnCommand>,
    /// File that contains the transaction, or - for stdin [default: prompt at a terminal, else stdin]
    file: Option<PathBuf>,
    /// Transaction to run
    #[arg(short = 'c', long, value_name = "TEXT", conflicts_with = "file")]
    script: Option<String>,
}

/// The subcommands of `txn`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum TxnCommand {
    /// List the transactions in progress that involve several groups, with the keys they have locked
    #[command(
        after_help = "Example:\n  kvctl txn list\n\nNeeds no quorum: it shows what the reachable leaders know."
    )]
    List,
}

impl TxnArgs {
    /// Whether the command may write.
    pub(crate) fn may_write(&self) -> bool {
        self.command.is_none()
    }

    /// Whether the command reads neither a file nor stdin.
    pub(crate) fn is_inline(&self) -> bool {
        let is_inline = self.script.as_ref().is_some_and(|text| script::is_inline(text));
        self.command.is_some() || self.file.is_none() && is_inline
    }
}

pub(crate) async fn run(args: &TxnArgs, context: &Context) -> Result<(), Failure> {
    if let Some(TxnCommand::List) = args.command {
        return connections::transactions::list(context).await;
    }
    let mut script = match (&args.script, &args.file) {
        (Some(text), _) => Script::parse(text, context).await?,
        (None, Some(path)) if path.as_os_str() != "-" => Script::parse(&read_file(path)?, context).await?,
        (None, None) if is_terminal() => ask(context).await?,
        (None, _) => Script::parse(&read_stdin(context).await?, context).await?,
    };
    warn(&mut script);
    let has_compares =
        !(script.txn.compares.is_empty() && script.numbers.is_empty() && script.deadlines.is_empty());
    let is_empty =
        script.txn.then.is_empty() && script.txn.otherwise.is_empty() && script.expiries.is_empty();
    if is_empty && !has_compares {
        return Err(Failure::usage("the transaction is empty").hint("`kvctl txn --help` explains the syntax"));
    }
    let client = context.client().await?;
    let Script { txn, numbers, deadlines, expiries, .. } = script.clone();
    let txn = Transaction::from(txn).with_numbers(numbers).with_expiries(deadlines).with_expiries(expiries);
    let reply = client.transact(txn).await?;
    show::reply(&script.txn, has_compares, &reply, context)?;
    if !reply.held && !script.has_else {
        // Like a `cas` that finds another value, the transaction ran but changed nothing.
        return Err(Failure::new(Exit::Precondition, "COMPARE_FAILED", "a comparison failed").executed());
    }
    Ok(())
}

fn warn(script: &mut Script) {
    for warning in script.warnings.drain(..) {
        message(format!("warning: {warning}"));
    }
}

fn is_terminal() -> bool {
    use std::io::IsTerminal as _;
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

fn read_file(path: &std::path::Path) -> Result<String, Failure> {
    use std::io::Read as _;
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| unreadable(path, &error))?;
    textfile::text(whole(bytes)?).map_err(|why| files::refusal(&why, path))
}

/// Returns the failure for a file that can't be read. Its name may be meant as the transaction itself.
fn unreadable(path: &std::path::Path, error: &std::io::Error) -> Failure {
    let failure = Failure::usage(error.to_string()).at(files::shown(path));
    let name = path.to_string_lossy();
    if name == "ls" {
        return failure.hint("`kvctl txn list` lists the transactions in progress");
    }
    if name.contains(char::is_whitespace) && !path.exists() {
        let text = files::shell_word(path);
        return failure.hint(format!("if this is the transaction itself, add -c: kvctl txn -c {text}"));
    }
    failure
}

async fn read_stdin(context: &Context) -> Result<String, Failure> {
    if !context.stdin_is_free {
        return Err(
            Failure::usage("stdin isn't available in the shell").hint("use `txn FILE` or `txn -c TEXT`")
        );
    }
    let mut bytes = Vec::new();
    let read = tokio::io::stdin().take(TEXT_BYTES_MAX).read_to_end(&mut bytes).await;
    read.map_err(|e| Failure::usage(e.to_string()).at("stdin"))?;
    textfile::text(whole(bytes)?).map_err(|why| Failure::usage(why.to_string()).at("stdin"))
}

/// Refuses a text that was cut off, because it may have another meaning.
fn whole(text: Vec<u8>) -> Result<Vec<u8>, Failure> {
    if (text.len() as u64) < TEXT_BYTES_MAX {
        return Ok(text);
    }
    Err(Failure::new(Exit::Limit, "TOO_LARGE", "the text is too large for a transaction")
        .hint("use @FILE for large values"))
}

/// Prompts for the blocks. If the `else` block is empty, a compare that doesn't hold is reported as a
/// failure.
async fn ask(context: &Context) -> Result<Script, Failure> {
    let mut script = Script::default();
    ask_blocks(&mut script, context).await?;
    script.has_else = !script.txn.otherwise.is_empty();
    Ok(script)
}

async fn ask_blocks(script: &mut Script, context: &Context) -> Result<(), Failure> {
    message(
        "An empty line ends a block, Ctrl-D ends the input, and Ctrl-C cancels. `kvctl txn --help` explains the syntax.",
    );
    let failed = |error: &dyn std::fmt::Display| Failure::new(Exit::Failed, "TERMINAL", error.to_string());
    let mut editor = DefaultEditor::new().map_err(|e| failed(&e))?;
    for block in Block::ALL {
        script.begin(block);
        loop {
            let prompt = format!("{}> ", block.word());
            // A background thread waits for key presses, as in the shell.
            let read = tokio::task::spawn_blocking(move || {
                let line = editor.readline(&prompt);
                (editor, line)
            });
            let line;
            (editor, line) = read.await.map_err(|e| failed(&e))?;
            match line {
                Ok(line) if line.trim().is_empty() => break,
                Ok(line) => {
                    if let Err(wrong) = script.line(&line, context).await {
                        output::message_raw(&wrong.report());
                    }
                    warn(script);
                }
                Err(ReadlineError::Eof) => return Ok(()),
                Err(ReadlineError::Interrupted) => return Err(Failure::silent(Exit::Interrupted)),
                Err(error) => return Err(failed(&error)),
            }
        }
    }
    Ok(())
}
