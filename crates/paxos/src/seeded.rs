//! Marks the lines of seeded bugs, which [`crate::mutants`] lists.
//!
//! **Skip every line that begins with `seeded::bug!`.** Without these lines, the code compiles and is the correct
//! protocol. A bug that needs more than a line has its code in a child module `seeded`, which you can skip as well.

/// Runs the code after `=>` only while the bug is on, and never in a normal build.
///
/// - `BUG => code` runs the code, which often returns early.
/// - `BUG if condition => code` runs it if the condition holds, too.
/// - `BUG => let name = value` replaces the value of an existing variable, or of a tuple of variables.
macro_rules! bug {
    ($list:ident::$bug:ident => let $names:tt = $value:expr) => {
        let $names = if $crate::mutants::is_on($list::$bug) { $value } else { $names };
    };
    ($list:ident::$bug:ident $(if $condition:expr)? => $code:expr) => {
        if $crate::mutants::is_on($list::$bug) $(&& $condition)? {
            $code;
        }
    };
}

pub(crate) use bug;
