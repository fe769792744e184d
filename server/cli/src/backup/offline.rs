//! `millpond backup verify` and `millpond backup copy`, which need no cluster.

use super::{
    key,
    request::{absolute, bar},
};
use crate::{
    fail::{Fail, Result},
    out::Out,
    units::{Size, show_time},
};
use clap::Args;
use humantime::Duration as Age;
use indicatif::ProgressBar;
use millpond_objects::Storage;
use millpond_repository::{Error, Manifest, Progress, Repository, copy, verify};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Read every object of a repository, and report those that are damaged or missing
///
/// It needs no cluster, and works while one writes to the repository.
#[derive(Args)]
pub(crate) struct Verify {
    /// The repository: a directory, or s3://BUCKET/PREFIX
    url: String,
    /// The key of the repository
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
}

/// Copy a repository to another place, such as another region, or bring the copy up to date
///
/// The copy has the same key, can be restored at any time, and expires as its source does.
#[derive(Args)]
pub(crate) struct Copy {
    /// The repository to read
    from: String,
    /// The place of the copy
    to: String,
    /// The key of the repository
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// Read the objects that the copy has already, and replace those that are damaged
    #[arg(long, conflicts_with = "follow")]
    repair: bool,
    /// Go on copying at this interval, also after failures
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "1m")]
    follow: Option<Age>,
}

impl From<Error> for Fail {
    fn from(error: Error) -> Self {
        Self::new(error.to_string(), "")
    }
}

async fn open(url: &str, key_file: &Path) -> Result<(Storage, Repository)> {
    let key = key::read(key_file)?;
    let storage = Storage::start().map_err(|why| Fail::io("start a thread", &why))?;
    let repository = Repository::open(storage.open(&absolute(url)?), &key).await?;
    Ok((storage, repository))
}

/// Returns the function that shows the progress, and keeps the last.
fn show<'a>(bar: &'a ProgressBar, last: &'a mut Progress) -> impl FnMut(Progress) + 'a {
    move |progress| {
        *last = progress;
        bar.set_length(progress.total_bytes);
        bar.set_position(progress.bytes);
        let (done, all) = (Size(progress.bytes), Size(progress.total_bytes));
        bar.set_message(format!("{done} of {all}, {} s left", bar.eta().as_secs()));
    }
}

/// Returns a result as JSON and as text.
fn describe(manifest: &Manifest, Progress { objects, bytes, .. }: Progress) -> (Value, String) {
    let times = manifest.last_point().map(|last| (manifest.first_ms, last.time_ms));
    let (first_ms, last_ms) = times.unzip();
    let times = times.map_or_else(
        || "no backup is complete yet".into(),
        |(first, last)| format!("restorable from {} to {}", show_time(first), show_time(last)),
    );
    let value = json!({"objects": objects, "bytes": bytes, "firstMs": first_ms, "lastMs": last_ms});
    (value, format!("{objects} objects ({}); {times}", Size(bytes)))
}

impl Verify {
    pub(super) async fn run(self, out: &mut Out) -> Result {
        let ((.., repository), mut done) =
            (open(&self.url, &self.key_file).await?, Progress::default());
        let (manifest, faults) = verify(&repository, &mut show(&bar(out), &mut done)).await?;
        let (mut value, text) = describe(&manifest, done);
        let faults = Vec::from_iter(faults.iter().map(Error::to_string));
        value["faults"] = json!(faults);
        let Some(first) = faults.first() else {
            out.either(&value, format!("verified {text}")).and_then(|()| out.flush())?;
            let is_empty = Fail::new("nothing can be restored from this repository yet", "");
            return manifest.last_point().map(drop).ok_or(is_empty);
        };
        if out.json {
            out.value(&value)?;
        } else {
            faults.iter().try_for_each(|fault| out.line(fault))?;
        }
        out.flush()?;
        let advice = "take these objects from a copy, or turn the backup on with a new repository";
        Err(Fail::new(
            format!("the repository has {} fault(s), first: {first}", faults.len()),
            advice,
        ))
    }
}

impl Copy {
    pub(super) async fn run(self, out: &mut Out) -> Result {
        let (storage, from) = open(&self.from, &self.key_file).await?;
        let to = storage.open(&absolute(&self.to)?);
        loop {
            let mut done = Progress::default();
            let copied =
                copy(&from, to.clone(), self.repair, &mut show(&bar(out), &mut done)).await;
            match copied {
                Ok(manifest) => {
                    let (value, text) = describe(&manifest, done);
                    out.either(&value, format!("copied {text}")).and_then(|()| out.flush())?;
                }
                Err(error @ (Error::Unavailable(_) | Error::Missing(_)))
                    if self.follow.is_some() =>
                {
                    out.note(format!("the copy has failed, and will be retried: {error}"));
                }
                Err(error) => return Err(error.into()),
            }
            let Some(interval) = self.follow else { return Ok(()) };
            tokio::time::sleep(*interval).await;
        }
    }
}
