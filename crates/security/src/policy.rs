//! Users and their roles, from the access file and the token file. Only hashes of tokens are compared, so the duration
//! of a comparison reveals nothing about a token. No message shows a token.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use serde::Deserialize;
use textfile::toml_file::{self, List};

use crate::identity::{HASH_PREFIX, check_name, hash_of_token};

/// The user of calls without credentials.
pub(crate) const ANONYMOUS: &str = "anonymous";
/// The user of the tokens in the token file. No user of the access file can have this name.
const TOKEN_FILE_USER: &str = "auth.token_file";
const ADMIN: &str = "admin";
const MONITOR: &str = "monitor";
/// Minimum length of a token, so that it can't be guessed.
const TOKEN_BYTES_MIN: usize = 16;

/// A user and its rights.
#[derive(Debug, PartialEq, Eq)]
pub struct User {
    /// Its name in the access file.
    pub name: Arc<str>,
    pub(crate) roles: Vec<Arc<Role>>,
    /// The names of `roles`, in the same order.
    role_names: Vec<String>,
    tokens: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Admin,
    Monitor,
    Keys { read: Prefixes, write: Prefixes },
}

/// A role of a user. The built-in roles have no prefixes.
#[derive(Debug, PartialEq, Eq)]
pub struct Grant<'a> {
    /// The name of the role.
    pub name: &'a str,
    /// The prefixes that it may read.
    pub read: &'a [String],
    /// The prefixes that it may read and write.
    pub write: &'a [String],
}

/// Something that a user may be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right<'a> {
    /// Everything.
    Admin,
    /// Reading status and metrics.
    Monitor,
    /// Using any keys at all.
    SomeKeys,
    /// Reading this key, and thus all keys that begin with it.
    Read(&'a [u8]),
    /// Writing this key.
    Write(&'a [u8]),
}

impl User {
    fn admin(name: &str) -> Arc<User> {
        let roles = vec![Arc::new(Role::Admin)];
        Arc::new(User { name: name.into(), roles, role_names: vec![ADMIN.to_owned()], tokens: Vec::new() })
    }

    /// The user's roles.
    pub fn grants(&self) -> impl Iterator<Item = Grant<'_>> {
        self.role_names.iter().zip(&self.roles).map(|(name, role)| role.grant(name))
    }

    /// Whether one of the user's roles grants a right.
    pub fn may(&self, right: Right<'_>) -> bool {
        self.roles.iter().any(|role| match (&**role, right) {
            (Role::Admin, _) | (Role::Keys { .. }, Right::SomeKeys) => true,
            (Role::Monitor, right) => right == Right::Monitor,
            (Role::Keys { read, write }, Right::Read(key)) => read.cover(key) || write.cover(key),
            (Role::Keys { write, .. }, Right::Write(key)) => write.cover(key),
            (Role::Keys { .. }, Right::Admin | Right::Monitor) => false,
        })
    }

    /// Whether this is the user of calls without credentials.
    pub fn is_anonymous(&self) -> bool {
        &*self.name == ANONYMOUS
    }
}

impl Role {
    fn grant<'a>(&'a self, name: &'a str) -> Grant<'a> {
        match self {
            Role::Admin | Role::Monitor => Grant { name, read: &[], write: &[] },
            Role::Keys { read, write } => Grant { name, read: &read.0, write: &write.0 },
        }
    }
}

/// Sorted prefixes, none of which begins with another. So only the last one before a key can cover it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Prefixes(Vec<String>);

impl Prefixes {
    fn new(mut prefixes: Vec<String>) -> Prefixes {
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        Prefixes(prefixes)
    }

    fn cover(&self, key: &[u8]) -> bool {
        let before = &self.0[..self.0.partition_point(|prefix| prefix.as_bytes() <= key)];
        before.last().is_some_and(|prefix| key.starts_with(prefix.as_bytes()))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AccessFile {
    roles: BTreeMap<String, RoleEntry>,
    users: BTreeMap<String, UserEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RoleEntry {
    read: List,
    write: List,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserEntry {
    roles: List,
    #[serde(default)]
    tokens: List,
}

/// All users of a node.
#[derive(Default)]
pub(crate) struct Policy {
    roles: BTreeMap<String, Arc<Role>>,
    pub(crate) users: BTreeMap<String, Arc<User>>,
    pub(crate) by_token_hash: HashMap<String, Arc<User>>,
}

impl Policy {
    /// The policy of a node without either file: everybody may do everything.
    pub(crate) fn open() -> Policy {
        Policy { users: [(ANONYMOUS.to_owned(), User::admin(ANONYMOUS))].into(), ..Policy::default() }
    }

    /// Parses an access file.
    pub(crate) fn parse(text: &str) -> Result<Policy, String> {
        let file: AccessFile = toml_file::parse(text).map_err(|error| error.to_string())?;
        if file.users.is_empty() {
            return Err("lists no user".to_owned());
        }
        let built_in = [(ADMIN, Role::Admin), (MONITOR, Role::Monitor)];
        let roles = built_in.map(|(name, role)| (name.to_owned(), Arc::new(role))).into();
        let mut policy = Policy { roles, ..Policy::default() };
        for (name, RoleEntry { read, write }) in file.roles {
            let role = Role::Keys { read: Prefixes::new(read.0), write: Prefixes::new(write.0) };
            if policy.roles.insert(name.clone(), Arc::new(role)).is_some() {
                return Err(format!("the role {name} is built in, and can't be redefined"));
            }
        }
        for (name, entry) in file.users {
            policy.add_user(&name, entry).map_err(|reason| format!("user {name:?}: {reason}"))?;
        }
        Ok(policy)
    }

    fn add_user(&mut self, name: &str, entry: UserEntry) -> Result<(), String> {
        check_name(name)?;
        let role = |role: &String| self.roles.get(role).cloned().ok_or(format!("there is no role {role:?}"));
        let roles = entry.roles.0.iter().map(role).collect::<Result<_, _>>()?;
        let tokens: Option<_> = entry.tokens.0.iter().map(|text| hash(text)).collect();
        let tokens =
            tokens.ok_or("tokens must be a list of hashes from `kvctl token create`: [\"sha256:…\"]")?;
        let user = Arc::new(User { name: name.into(), roles, role_names: entry.roles.0, tokens });
        for hash in &user.tokens {
            if let Some(other) = self.by_token_hash.insert(hash.clone(), user.clone()) {
                return Err(format!("one of its tokens is already listed for {}", other.name));
            }
        }
        self.users.insert(name.to_owned(), user);
        Ok(())
    }

    /// Adds the administrators of a token file: one token per line, except empty lines and comments.
    pub(crate) fn add_tokens(&mut self, text: &str) -> Result<(), String> {
        let admin = User::admin(TOKEN_FILE_USER);
        let known = self.by_token_hash.len();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let fail = |reason: &str| Err(format!("line {number}: {reason}"));
            if line.len() < TOKEN_BYTES_MIN {
                return fail(&format!("a token has at least {TOKEN_BYTES_MIN} bytes"));
            }
            if !line.bytes().all(|byte| byte.is_ascii_graphic()) {
                return fail("a token is ASCII without spaces");
            }
            let other = self.by_token_hash.insert(hash_of_token(line.as_bytes()), admin.clone());
            if let Some(other) = other.filter(|other| *other != admin) {
                return fail(&format!("the token belongs to the user {} in auth.file", other.name));
            }
        }
        if self.by_token_hash.len() == known { Err("holds no token".to_owned()) } else { Ok(()) }
    }

    /// The roles that have a prefix with `*`, which was probably meant as a wildcard.
    pub(crate) fn roles_with_star(&self) -> impl Iterator<Item = &str> {
        let grants = self.roles.iter().map(|(name, role)| role.grant(name));
        grants
            .filter(|it| it.read.iter().chain(it.write).any(|prefix| prefix.contains('*')))
            .map(|it| it.name)
    }

    /// Returns the users and the roles that differ between two policies.
    pub(crate) fn changes<'a>(&'a self, other: &'a Policy) -> [BTreeSet<&'a String>; 2] {
        [differing(&self.users, &other.users), differing(&self.roles, &other.roles)]
    }
}

fn hash(text: &str) -> Option<String> {
    let hash = text.to_ascii_lowercase();
    let digits = hash.strip_prefix(HASH_PREFIX)?;
    (digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(hash)
}

fn differing<'a, T: Eq>(a: &'a BTreeMap<String, T>, b: &'a BTreeMap<String, T>) -> BTreeSet<&'a String> {
    a.keys().chain(b.keys()).filter(|name| a.get(*name) != b.get(*name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_among_prefixes_agrees_with_trying_each() {
        let words = ["", "a", "aa", "ab", "aba", "b", "ba", "é"];
        for set in 0..1u32 << words.len() {
            let chosen = (0..).zip(words).filter(|(bit, _)| set >> bit & 1 == 1);
            let chosen: Vec<String> = chosen.map(|(_, word)| word.to_owned()).collect();
            let prefixes = Prefixes::new(chosen.clone());
            for key in words.iter().flat_map(|word| [word.to_string(), format!("{word}z")]) {
                let expected = chosen.iter().any(|prefix| key.starts_with(prefix));
                assert_eq!(prefixes.cover(key.as_bytes()), expected, "{key:?} in {chosen:?}");
            }
        }
    }

    #[test]
    fn a_mistake_in_the_access_file_is_named_without_showing_a_token() {
        let listed = format!("roles = []\ntokens = [\"{}\"]", hash_of_token(b"secret"));
        for (text, expected) in [
            ("", "lists no user"),
            ("[users.a]\nroles = [\"b\"]", "there is no role \"b\""),
            ("[users.A]\nroles = []", "lowercase"),
            ("[users.a]\nroles = []\ntoken = \"secret\"", "line 3: unknown field `token`"),
            ("[users.a]\nroles = []\ntokens = [\"secret\"]", "list of hashes"),
            ("[users.a]\nroles = []\ntokens = \"secret\"", "list of hashes"),
            ("[users.a]\nroles = []\ntokens = [\"secret", "line 3"),
            ("[users.a]\nroles = [“admin”]", "use plain quotes"),
            ("[roles.admin]\n[users.a]\nroles = []", "built in"),
            (&format!("[users.a]\n{listed}\n[users.b]\n{listed}"), "already listed for a"),
        ] {
            let error = Policy::parse(text).err().unwrap();
            assert!(error.contains(expected), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_bad_token_is_named_by_its_line_and_not_shown() {
        let file = format!("[users.a]\nroles = []\ntokens = [\"{}\"]", hash_of_token(b"a-restricted-token"));
        let refusal = |text: &str| Policy::parse(&file).unwrap().add_tokens(text).unwrap_err();
        assert_eq!(refusal("# x\nshort\n"), "line 2: a token has at least 16 bytes");
        assert_eq!(refusal("with a space inside"), "line 1: a token is ASCII without spaces");
        assert_eq!(refusal("# nothing\n"), "holds no token");
        assert_eq!(refusal("a-restricted-token"), "line 1: the token belongs to the user a in auth.file");
    }
}
