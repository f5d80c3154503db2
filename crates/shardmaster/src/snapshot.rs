//! Converts the state to pages of about 4 KiB and back, for checkpoints and for replicas that lag. Also
//! computes the state hash.
//!
//! Pages are in ascending order of their keys: first a header, then one table after the other. The key
//! consists of a byte for the table and the number of the page in it. `restore` rejects pages whose state
//! hash doesn't match the header, which detects missing, duplicated and damaged pages (P5). It also rejects
//! states that violate an invariant.
//!
//! Later versions add tables: drained nodes, changed members, pinned groups, tenants. A table is written and hashed
//! only while it has records. Without any, pages and hashes are those of release 0.1.0.

use bincode::{Decode, Encode};
use imbl::{OrdMap, OrdSet, Vector};
use paxos::codec;
use paxos::ids::{GroupId, LogTime, NodeId};
use paxos::rsm::state_machine::{Page, RestoreError};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::command::Policy;
use crate::dedup::{Memory, Remembered};
use crate::group::{Group, NodeInfo};
use crate::history::{History, Record};
use crate::limits::Limits;
use crate::master::{Master, Row};
use crate::members::{FormerMember, GroupMembers};
use crate::moves::{Move, OrphanedCopy};
use crate::tenants::Tenancy;

/// Version of the page format while no node is drained.
const VERSION: u16 = 1;
/// Version of the page format with the table of drained nodes.
const VERSION_WITH_DRAINED: u16 = 2;
/// Version of the page format with the tables of changed members.
const VERSION_WITH_MEMBERS: u16 = 3;
/// Version of the page format with the table of pinned groups.
const VERSION_WITH_PINS: u16 = 4;
/// Version of the page format with tenants.
const VERSION_WITH_TENANTS: u16 = 5;
/// Maximum size of the records in a page, in bytes. One record is always allowed.
const PAGE_BYTES: usize = 4 << 10;

const HEADER: u8 = 0;
const ROWS: u8 = 1;
const GROUPS: u8 = 2;
const NODES: u8 = 3;
const MOVES: u8 = 4;
const REMNANTS: u8 = 5;
const MEMORY: u8 = 6;
const HISTORY: u8 = 7;
const DRAINED: u8 = 8;
const MEMBERS: u8 = 9;
const FORMER: u8 = 10;
const PINS: u8 = 11;
const TENANCY: u8 = 12;

#[derive(Encode, Decode)]
struct Header {
    version: u16,
    limits: Limits,
    scalars: Scalars,
    state_hash: u128,
}

#[derive(Encode, Decode)]
struct Scalars {
    shards: u16,
    log_time: LogTime,
    unreadable: u64,
    routing_version: u64,
    paused: bool,
    policy: Policy,
}

impl Scalars {
    fn of(master: &Master) -> Scalars {
        Scalars {
            shards: master.shard_count(),
            log_time: master.log_time,
            unreadable: master.unreadable,
            routing_version: master.routing_version,
            paused: master.paused,
            policy: master.policy,
        }
    }
}

/// Hash of the whole state. Replicas have equal hashes at equal slots. The history maintains its own hash, so
/// the time is linear in the rest of the state.
pub(crate) fn state_hash(master: &Master) -> u128 {
    let mut hasher = Xxh3::new();
    hasher.update(&codec::encode(&(Scalars::of(master), &master.limits, master.history.hash())));
    hash_table(&mut hasher, ROWS, master.rows.iter());
    hash_table(&mut hasher, GROUPS, master.groups.values());
    hash_table(&mut hasher, NODES, master.nodes.values());
    hash_table(&mut hasher, MOVES, master.moves.values());
    hash_table(&mut hasher, REMNANTS, master.remnants.values());
    hash_table(&mut hasher, MEMORY, master.memory.entries());
    if !master.drained.is_empty() {
        hash_table(&mut hasher, DRAINED, master.drained.iter());
    }
    if has_members(master) {
        hash_table(&mut hasher, MEMBERS, master.members.values());
        hash_table(&mut hasher, FORMER, master.former.values());
    }
    if !master.pins.is_empty() {
        hash_table(&mut hasher, PINS, master.pins.values());
    }
    if let Some(tenancy) = tenancy(master) {
        hash_table(&mut hasher, TENANCY, std::iter::once(tenancy));
    }
    hasher.digest128()
}

/// The state about tenants, if there ever were any.
fn tenancy(master: &Master) -> Option<&Tenancy> {
    Some(&master.tenancy).filter(|tenancy| **tenancy != Tenancy::default())
}

/// Whether members were ever changed.
fn has_members(master: &Master) -> bool {
    !(master.members.is_empty() && master.former.is_empty())
}

/// The oldest version of the page format that has all tables with records.
fn version(master: &Master) -> u16 {
    match (has_members(master), master.drained.is_empty()) {
        _ if tenancy(master).is_some() => VERSION_WITH_TENANTS,
        _ if !master.pins.is_empty() => VERSION_WITH_PINS,
        (true, _) => VERSION_WITH_MEMBERS,
        (false, false) => VERSION_WITH_DRAINED,
        (false, true) => VERSION,
    }
}

fn hash_table<'a, T: Encode + 'a>(hasher: &mut Xxh3, table: u8, records: impl Iterator<Item = &'a T>) {
    let mut bytes = vec![table];
    for record in records {
        codec::encode_into(record, &mut bytes);
    }
    hasher.update(&xxh3_128(&bytes).to_le_bytes());
}

/// The pages of a state.
pub(crate) fn pages(master: &Master) -> impl Iterator<Item = Page> + '_ {
    let header = Header {
        version: version(master),
        limits: master.limits.clone(),
        scalars: Scalars::of(master),
        state_hash: state_hash(master),
    };
    std::iter::once(Page { key: page_key(HEADER, 0), body: codec::encode(&header) })
        .chain(table(ROWS, master.rows.iter()))
        .chain(table(GROUPS, master.groups.values()))
        .chain(table(NODES, master.nodes.values()))
        .chain(table(MOVES, master.moves.values()))
        .chain(table(REMNANTS, master.remnants.values()))
        .chain(table(MEMORY, master.memory.entries()))
        .chain(table(HISTORY, master.history.records()))
        .chain(table(DRAINED, master.drained.iter()))
        .chain(table(MEMBERS, master.members.values()))
        .chain(table(FORMER, master.former.values()))
        .chain(table(PINS, master.pins.values()))
        .chain(table(TENANCY, tenancy(master).into_iter()))
}

fn page_key(table: u8, index: u32) -> Vec<u8> {
    [&[table][..], &index.to_be_bytes()].concat()
}

/// Packs consecutive records into pages. A page contains the number of its records, then the records.
fn table<'a, T: Encode + 'a>(
    table: u8,
    records: impl Iterator<Item = &'a T> + 'a,
) -> impl Iterator<Item = Page> + 'a {
    let mut records = records.map(codec::encode).peekable();
    (0..).map_while(move |index| {
        let mut count = 1_u64;
        let mut body = records.next()?;
        while let Some(record) = records.next_if(|record| body.len() + record.len() <= PAGE_BYTES) {
            body.extend_from_slice(&record);
            count += 1;
        }
        let mut page = codec::encode(&count);
        page.append(&mut body);
        Some(Page { key: page_key(table, index), body: page })
    })
}

fn refused(why: impl Into<String>) -> RestoreError {
    RestoreError(why.into())
}

fn records<T: Decode<()>>(page: &Page) -> Result<Vec<T>, RestoreError> {
    codec::decode(&page.body).map_err(|error| refused(format!("page {:?}: {error}", page.key)))
}

/// Restores the state from its pages. `fresh` determines the limits and the number of shards.
pub(crate) fn restore(fresh: Master, pages: &mut dyn Iterator<Item = Page>) -> Result<Master, RestoreError> {
    let first = pages.next().filter(|page| page.key == page_key(HEADER, 0));
    let header = read_header(&fresh, &first.ok_or_else(|| refused("no header"))?)?;
    let mut master = emptied(fresh, &header.scalars);
    let mut last = page_key(HEADER, 0);
    for page in pages {
        if page.key <= last {
            return Err(refused(format!("page {:?} out of order", page.key)));
        }
        take(&mut master, &page, usize::from(header.scalars.shards))?;
        last = page.key;
    }
    let found = state_hash(&master);
    let written = header.state_hash;
    if found != written {
        return Err(refused(format!(
            "pages are missing or damaged: state hash {found:032x}, written as {written:032x}"
        )));
    }
    master.check().map_err(|broken| refused(format!("the state breaks an invariant: {broken}")))?;
    Ok(master)
}

fn read_header(fresh: &Master, page: &Page) -> Result<Header, RestoreError> {
    let malformed = |error: codec::CodecError| refused(format!("header: {error}"));
    let version = codec::decode_prefix::<u16>(&page.body).map_err(malformed)?;
    if !(VERSION..=VERSION_WITH_TENANTS).contains(&version) {
        return Err(refused(format!("version {version}, this release reads up to {VERSION_WITH_TENANTS}")));
    }
    let header: Header = codec::decode(&page.body).map_err(malformed)?;
    if header.limits != fresh.limits || header.scalars.shards != fresh.shard_count() {
        return Err(refused("written with different replicated limits"));
    }
    Ok(header)
}

fn emptied(fresh: Master, scalars: &Scalars) -> Master {
    Master {
        limits: fresh.limits,
        log_time: scalars.log_time,
        unreadable: scalars.unreadable,
        history: History::new(),
        rows: Vector::new(),
        groups: OrdMap::new(),
        nodes: OrdMap::new(),
        moves: OrdMap::new(),
        remnants: OrdMap::new(),
        routing_version: scalars.routing_version,
        paused: scalars.paused,
        policy: scalars.policy,
        memory: Memory::default(),
        drained: OrdSet::new(),
        founders: fresh.founders,
        members: OrdMap::new(),
        former: OrdMap::new(),
        pins: OrdMap::new(),
        tenancy: Tenancy::default(),
    }
}

fn take(master: &mut Master, page: &Page, shards: usize) -> Result<(), RestoreError> {
    match page.key.first().copied() {
        Some(ROWS) => master.rows.extend(records::<Row>(page)?),
        Some(GROUPS) => {
            master.groups.extend(records::<Group>(page)?.into_iter().map(|g| (g.group_ref.group, g)))
        }
        Some(NODES) => master.nodes.extend(records::<NodeInfo>(page)?.into_iter().map(|n| (n.node, n))),
        Some(MOVES) => master.moves.extend(records::<Move>(page)?.into_iter().map(|m| (m.shard, m))),
        Some(REMNANTS) => {
            let placed = |remnant: OrphanedCopy| ((remnant.shard, remnant.group_ref), remnant);
            master.remnants.extend(records::<OrphanedCopy>(page)?.into_iter().map(placed));
        }
        Some(MEMORY) => {
            for entry in records::<Remembered>(page)? {
                master.memory.push(entry);
            }
        }
        Some(HISTORY) => {
            for record in records::<Record>(page)? {
                if !master.history.restore(record, shards) {
                    return Err(refused("a ShardMap is out of place"));
                }
            }
        }
        Some(DRAINED) => master.drained.extend(records::<NodeId>(page)?),
        Some(MEMBERS) => {
            let members = records::<GroupMembers>(page)?.into_iter();
            master.members.extend(members.map(|members| (members.group_ref.group, members)));
        }
        Some(FORMER) => {
            let former = records::<FormerMember>(page)?.into_iter();
            master.former.extend(former.map(|former| (former.member.node, former)));
        }
        Some(PINS) => {
            master.pins.extend(records::<(GroupId, bool)>(page)?.into_iter().map(|pin| (pin.0, pin)))
        }
        Some(TENANCY) => master.tenancy = records(page)?.pop().unwrap_or_default(),
        Some(_) | None => return Err(refused("unknown kind of page")),
    }
    Ok(())
}
