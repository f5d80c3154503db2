//! Reads a folder of samples in two passes: first their identities, then one sample at a time. Neither the names of the
//! files nor their order matter.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cmdline::files::shown;
use cmdline::output::{hex, plural};

use crate::sample::{EXTENSION, Identity, Sample, SampleError};
use crate::timeline::{self, Period};
use crate::totals::Totals;
use crate::{Error, dates};

/// Maximum size of a sample.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The samples to report on. Both ends move back to the nearest sample, so that consecutive periods add up.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The start, in ms since 1970.
    pub since_ms: Option<i64>,
    /// The end, in ms since 1970.
    pub until_ms: Option<i64>,
    /// The first hexadecimal digits of the cluster's id.
    pub cluster: String,
}

/// The selected samples of a cluster.
struct Cluster {
    id: String,
    period: Period,
    files: Vec<(i64, PathBuf)>,
}

type Skipped = BTreeMap<SampleError, Vec<PathBuf>>;

/// Adds up the samples in a folder and its subfolders. `progress` gets the steps that are done, and their total.
///
/// # Errors
/// If a folder can't be listed, or the selection doesn't have two samples of exactly one cluster.
pub fn read(folder: &Path, selection: &Selection, progress: impl Fn(usize, usize)) -> Result<Totals, Error> {
    let paths = list(folder)?;
    let count = paths.len();
    let mut skipped = Skipped::new();
    let mut found: BTreeMap<String, Vec<(Identity, PathBuf)>> = BTreeMap::new();
    for (done, path) in paths.into_iter().enumerate() {
        progress(done, 2 * count);
        match contents(&path).and_then(|bytes| Identity::from_file(&bytes)) {
            Ok(identity) => found.entry(hex(&identity.nodes[0].cluster)).or_default().push((identity, path)),
            Err(error) => skipped.entry(error).or_default().push(path),
        }
    }
    let others = found.len().saturating_sub(1);
    let clusters: Vec<Cluster> =
        found.into_iter().filter_map(|(id, files)| select(id, files, selection)).collect();
    if clusters.is_empty() {
        return Err(Error::TooFewSamples(notes(&skipped)));
    }
    let Cluster { period, files, .. } = choose(&clusters, &selection.cluster)?;
    let mut totals = Totals::new(*period);
    for (done, (ms, path)) in files.iter().enumerate() {
        progress(count + done, count + files.len());
        match contents(path).and_then(|bytes| Sample::from_file(&bytes)) {
            Ok(sample) => totals.add(*ms, sample),
            Err(error) => skipped.entry(error).or_default().push(path.clone()),
        }
    }
    let mut notes = notes(&skipped);
    notes.extend(
        (others > 0).then(|| format!("skipped the samples of {}", plural(others as u64, "other cluster"))),
    );
    totals.finish(notes)
}

/// Lists all files but the hidden ones, which a collector may still be writing.
fn list(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            // A subfolder that can't be listed, such as lost+found, is reported like a foreign file.
            let inside = entry.file_type()?.is_dir().then(|| list(&entry.path()).ok()).flatten();
            paths.extend(inside.unwrap_or_else(|| vec![entry.path()]));
        }
    }
    Ok(paths)
}

fn contents(path: &Path) -> Result<Vec<u8>, SampleError> {
    let unreadable = |error: std::io::Error| SampleError::Unreadable(error.kind());
    let file = fs::metadata(path).map_err(unreadable)?;
    if path.extension().is_none_or(|it| it != EXTENSION) || !file.is_file() || file.len() > FILE_BYTES_MAX {
        return Err(SampleError::Foreign);
    }
    fs::read(path).map_err(unreadable)
}

fn select(id: String, mut files: Vec<(Identity, PathBuf)>, selection: &Selection) -> Option<Cluster> {
    files.sort();
    files.dedup_by(|a, b| a.0.nodes == b.0.nodes);
    let (identities, mut paths): (Vec<_>, Vec<_>) = files.into_iter().unzip();
    let ordered = timeline::order(&identities);
    let count_through = |limit_ms: i64| ordered.partition_point(|(ms, _)| *ms <= limit_ms);
    let first = selection.since_ms.map_or(0, count_through).saturating_sub(1);
    let ordered = ordered.get(first..selection.until_ms.map_or(ordered.len(), count_through))?;
    let files = ordered.iter().map(|(ms, index)| (*ms, std::mem::take(&mut paths[*index]))).collect();
    Some(Cluster { id, period: Period::of(ordered)?, files })
}

fn choose<'a>(clusters: &'a [Cluster], prefix: &str) -> Result<&'a Cluster, Error> {
    if let [only] = clusters.iter().filter(|it| it.id.starts_with(prefix)).collect::<Vec<_>>()[..] {
        return Ok(only);
    }
    let describe = |it: &Cluster| {
        format!("{} ({} samples until {})", it.id, it.files.len(), dates::rfc3339(it.period.end_ms))
    };
    Err(Error::WhichCluster(clusters.iter().map(describe).collect()))
}

fn notes(skipped: &Skipped) -> Vec<String> {
    let note = |(why, paths): (&SampleError, &Vec<PathBuf>)| {
        let more = if paths.len() > 1 { format!(" and {} more", paths.len() - 1) } else { String::new() };
        Some(format!("skipped {}{more}: {why}", shown(paths.iter().min()?)))
    };
    skipped.iter().filter_map(note).collect()
}
