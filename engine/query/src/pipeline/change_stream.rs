//! The options of `$changeStream`. The caller supplies the events.

use millpond_bson::ValueRef;

use super::options::{boolean, mismatch, object, present, string};
use crate::{
    Code, Progress, Result, ResumeToken, TokenKind,
    error::fail,
    expression::syntax::{Signature, optional},
};

/// What a change stream reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeStream {
    /// The position after which it begins; `None` for the present.
    pub start: Option<ResumeToken>,
    /// What the token of `start` has besides the position, if a region has issued it.
    pub progress: Option<Box<Progress>>,
    /// Whether it covers all databases.
    pub is_cluster_wide: bool,
    /// Whether events of updates have the document after the change.
    pub after: ImageMode,
    /// Whether events have the document before the change.
    pub before: ImageMode,
    /// `showExpandedEvents`, if it is given.
    pub is_expanded: Option<bool>,
    /// `asOplog`, which is not MongoDB's: the events have the form of entries of its oplog.
    pub oplog: Option<OplogEnd>,
    /// Whether the pipeline ends with `$changeStreamSplitLargeEvent`.
    pub splits_events: bool,
    /// Whether the pipeline has `$changeStreamSkipPurged`, which is not MongoDB's: of a collection whose
    /// changes are gone with it, only the drop is reported.
    pub skips_purged: bool,
    /// The fragments of the first event that the client has had before it resumed.
    pub fragments_seen: usize,
}

/// The field that the token of a fragment has, unless that is the last of its event. The rest of such
/// a token is the position before the event.
pub const FRAGMENT_FIELD: &str = "_fragment";

/// Where a stream in the form of an oplog ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OplogEnd {
    /// Nowhere.
    Never,
    /// At the time when it is opened.
    Present,
}

/// Whether events have a version of their document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageMode {
    /// They do not.
    Off,
    /// `updateLookup`: they do, whatever the options of the collection.
    Always,
    /// They do if the collection has `changeStreamPreAndPostImages`, and have null otherwise.
    WhenAvailable,
    /// The same, but the stream fails instead of reporting null.
    Required,
}

impl ChangeStream {
    pub(super) fn parse(spec: ValueRef<'_>) -> Result<Self> {
        const OPTIONS: Signature = Signature::new(
            6_188_500,
            40415,
            &[
                optional("resumeAfter"),
                optional("startAfter"),
                optional("startAtOperationTime"),
                optional("allChangesForCluster"),
                optional("fullDocument"),
                optional("fullDocumentBeforeChange"),
                optional("showExpandedEvents"),
                optional("asOplog"),
            ],
        );
        let [resume_after, start_after, time, cluster, after, before, expanded, oplog] =
            OPTIONS.arguments("$changeStream", spec)?;
        let after = match string("fullDocument", after)? {
            None | Some("default") => ImageMode::Off,
            Some("updateLookup") => ImageMode::Always,
            Some(other) => stored_image("fullDocument", other)?,
        };
        let before = match string("fullDocumentBeforeChange", before)? {
            None | Some("off") => ImageMode::Off,
            Some(other) => stored_image("fullDocumentBeforeChange", other)?,
        };
        let is_expanded = boolean("showExpandedEvents", expanded, false)?;
        let (start, progress) = parse_start(resume_after, start_after, present(time))?.unzip();
        let oplog = match string("asOplog", oplog)? {
            None => None,
            Some("tail") => Some(OplogEnd::Never),
            Some("untilNow") => Some(OplogEnd::Present),
            Some(other) => fail!(Code::BAD_VALUE, "'{other}' is not a value of 'asOplog'"),
        };
        let token = present(resume_after).or(start_after).and_then(ValueRef::as_document);
        let fragment = token.and_then(|token| token.get(FRAGMENT_FIELD)?.as_i64());
        Ok(Self {
            oplog,
            splits_events: false,
            skips_purged: false,
            fragments_seen: fragment.and_then(|it| usize::try_from(it).ok()).unwrap_or(0),
            start,
            progress: progress.flatten().map(Box::new),
            is_cluster_wide: boolean("allChangesForCluster", cluster, false)?,
            after,
            before,
            is_expanded: expanded.map(|_| is_expanded),
        })
    }

    /// Whether events about indexes and options are reported too.
    pub fn is_expanded(&self) -> bool {
        self.is_expanded == Some(true)
    }
}

fn stored_image(option: &str, mode: &str) -> Result<ImageMode> {
    match mode {
        "whenAvailable" => Ok(ImageMode::WhenAvailable),
        "required" => Ok(ImageMode::Required),
        _ => fail!(Code::BAD_VALUE, "'{mode}' is not a value of '{option}'"),
    }
}

fn parse_start(
    resume_after: Option<ValueRef<'_>>,
    start_after: Option<ValueRef<'_>>,
    time: Option<ValueRef<'_>>,
) -> Result<Option<(ResumeToken, Option<Progress>)>> {
    let token =
        |name, value| object(name, value)?.map(ResumeToken::parse_with_progress).transpose();
    match (token("resumeAfter", resume_after)?, token("startAfter", start_after)?, time) {
        (Some(_), Some(_), _) => fail!(50865, "give either 'resumeAfter' or 'startAfter'"),
        (Some((token, _)), None, None) if token.kind == TokenKind::Invalidate => {
            fail!(Code::INVALID_RESUME_TOKEN, "use 'startAfter' to continue after 'invalidate'")
        }
        (resume_after, start_after, None) => Ok(resume_after.or(start_after)),
        (None, None, Some(ValueRef::Timestamp(time))) => {
            let before = time.to_bits().saturating_sub(1);
            Ok(Some((ResumeToken::new(before, TokenKind::Mark, [0; 16]), None)))
        }
        (None, None, Some(other)) => Err(mismatch("startAtOperationTime", "a timestamp", other)),
        _ => fail!(40674, "give either a resume token or 'startAtOperationTime'"),
    }
}
