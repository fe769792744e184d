//! Serves the requests of operators, the last of which is the cut-over.
//!
//! ```text
//!   catch up ─▶ block writes ─▶ drain ─▶ copy the rest ─▶ check the silence ─▶ open the target
//!                    └──────── a refusal lifts the block ────────┘             no way back but --reverse
//! ```

use super::{
    checkpoint::{CutoverStep, Step},
    server::{Direction, Server, Sides, code},
    session::Session,
    shape::{Transfer, left_behind},
    users,
};
use crate::{
    error::{Error, Result, unless_refused},
    runner::{Request, finding},
};
use bson::{Timestamp, doc};
use futures_util::{StreamExt, TryStreamExt, stream};
use millpond_migration::{Cutover, Phase};
use std::time::{Duration, Instant};

/// How long the source is watched for writes that its block does not stop.
const SILENCE: Duration = Duration::from_secs(1);
/// How long the last changes may take, while applications cannot write.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(60);
/// A round of catching up that takes less than this leaves little for the pause.
const SHORT_ROUND: Duration = Duration::from_secs(3);
const ROUNDS_MAX: usize = 5;
const ALTERATIONS_AT_ONCE: usize = 8;

/// Runs a session until the target is open for applications.
pub(super) async fn follow_until_cutover(session: &mut Session<'_>) -> Result {
    let (runner, mut began) = (session.sides.runner, Instant::now());
    let Sides { target, direction, .. } = session.sides;
    if direction == Direction::Reverse && !target.has_login {
        // Only a role lets a client pass the block.
        lift_block(target).await?;
        runner
            .warn(finding("MongoDB", "no longer blocks writes, because this client has no login"));
    }
    while !matches!(session.checkpoint.cutover, CutoverStep::Opening(_)) {
        let Some(request) = runner.request() else {
            unblock(session).await?;
            session.turn().await?;
            session.report();
            continue;
        };
        if request.cutover.is_none() {
            unblock(session).await?;
        }
        catch_up(session, if request.cutover.is_some() { ROUNDS_MAX } else { 1 }).await?;
        let Some(options) = request.cutover else {
            runner.serve(request, None).await?;
            continue;
        };
        began = Instant::now();
        runner.progress(Phase::CuttingOver, 0, 0);
        match close_source(session, options).await {
            Ok(time) => session.checkpoint.cutover = CutoverStep::Opening(time),
            Err(error) => return Err(give_up(session, request, error).await?),
        }
        session.save().await.map_err(|it| it.about("the source stays closed"))?;
    }
    open_target(session).await?;
    runner.update(|it| it.cutover_ms = Some(began.elapsed().as_millis() as i64));
    Ok(())
}

/// Works until the target has what the source has now; then again, unless that was quick.
async fn catch_up(session: &mut Session<'_>, rounds_max: usize) -> Result {
    for _ in 0..rounds_max {
        let (began, time) = (Instant::now(), session.sides.source.time().await?);
        session.reconcile().await?;
        if session.sides.direction == Direction::Reverse {
            hurry(session).await?;
        }
        while !session.has_reached(time) {
            session.turn().await?;
            session.report();
        }
        if began.elapsed() < SHORT_ROUND {
            break;
        }
    }
    session.report();
    Ok(())
}

/// Makes the position of a quiet stream advance now, and not after ten seconds.
async fn hurry(session: &mut Session<'_>) -> Result {
    if session.sides.direction == Direction::Reverse {
        session.close_stream();
        return Ok(());
    }
    let note = doc! {"appendOplogNote": 1, "data": {"msg": "the cut-over of a migration"}};
    unless_refused(session.sides.source.run("admin", note).await).map(drop)
}

/// Lets applications write to the source again after a cut-over has failed, and returns the error that
/// ends the session. That may have stopped in the middle of a turn, so it saves nothing more.
async fn give_up(session: &Session<'_>, request: Request, error: Error) -> Result<Error> {
    let Sides { source, runner, .. } = session.sides;
    if !error.is_transient {
        // If another runner has taken over, the block is its own.
        runner.hold_lease().await.or_else(|it| if it.is_transient { Ok(()) } else { Err(it) })?;
    }
    if session.checkpoint.cutover == CutoverStep::Blocked {
        lift_block(source).await?;
    }
    if error.is_transient {
        return Ok(error);
    }
    runner.serve(request, Some(error)).await?;
    Ok(Error::transient("the cut-over was refused"))
}

async fn lift_block(mongodb: &Server) -> Result {
    let command = doc! {"setUserWriteBlockMode": 1, "global": false};
    unless_refused(mongodb.run("admin", command).await).map(drop)
}

/// Blocks the writes of applications, unless an operator or an earlier migration has done that.
async fn block(session: &mut Session<'_>, options: Cutover) -> Result {
    let (source, stop_them) =
        (session.sides.source, "stop the applications, and add --clients-stopped");
    if source.is_millpond {
        return Err(Error::fatal("Millpond cannot block the writes of applications", stop_them));
    } else if session.checkpoint.cutover == CutoverStep::None && source.is_blocked().await? {
        return Ok(());
    } else if !options.blocks_all
        && let Some(name) = left_behind(source, session.selection()).await?
    {
        let message =
            format!("MongoDB can block only all writes, also those to {name}, which stays there");
        return Err(Error::fatal(message, format!("add --block-all, or {stop_them}")));
    }
    session.checkpoint.cutover = CutoverStep::Blocked;
    session.save().await?;
    let blocked = source.run("admin", doc! {"setUserWriteBlockMode": 1, "global": true}).await;
    blocked.map(drop).map_err(|it| it.about("blocking writes").advise(stop_them))
}

/// Lifts the block of a cut-over that has not happened.
async fn unblock(session: &mut Session<'_>) -> Result {
    if session.checkpoint.cutover == CutoverStep::Blocked {
        lift_block(session.sides.source).await?;
        session.checkpoint.cutover = CutoverStep::None;
        session.save().await?;
    }
    Ok(())
}

/// Ends the writes at the source, and makes the target equal to it. Returns the target's time then.
async fn close_source(session: &mut Session<'_>, options: Cutover) -> Result<Timestamp> {
    let sides = session.sides;
    if !options.clients_stopped {
        block(session, options).await?;
    }
    let blocked = Instant::now();
    drain(session).await?;
    session.touched.clear();
    let unbuilt = session.reconcile().await?;
    let (shapes, mut doubtful) = (session.shapes.clone(), Vec::new());
    for (name, shape) in &shapes {
        match shape.transfer() {
            Transfer::None => {}
            Transfer::AtCutover => {
                let is_forward = sides.direction == Direction::Forward;
                let interim = if is_forward && shape.is_series() {
                    shape.lasting()
                } else {
                    session.interim(shape)
                };
                interim.recreate(sides).await?;
                interim.impose(sides).await?;
                session.documents(name).copy_in_order().await?;
                // No event shows a later write to a time series.
                doubtful.extend((!shape.expires()).then_some(name));
            }
            Transfer::Live => {
                // A difference means that a client has changed the copy, or that a count is inexact.
                let (theirs, ours) =
                    tokio::try_join!(sides.source.count(name), sides.target.count(name))?;
                let known = session.checkpoint.collections.entry(name.clone()).or_default();
                if known.step == Step::Follow && (options.verifies_all || theirs != ours) {
                    // On the way back, a document that only MongoDB has is the only one of its kind.
                    if options.verifies_all || sides.direction == Direction::Forward {
                        known.begin(Step::Verify);
                    }
                    doubtful.extend((!shape.expires()).then_some(name));
                }
            }
        }
    }
    tokio::time::sleep(SILENCE.saturating_sub(blocked.elapsed())).await;
    let time = drain(session).await?;
    check_silence(session)?;
    complete(session, time).await?;
    for name in doubtful {
        let (theirs, ours) =
            tokio::try_join!(sides.source.count_exactly(name), sides.target.count_exactly(name))?;
        if theirs != ours {
            let message = format!("{name} has {theirs} documents, and its copy {ours}");
            return Err(Error::fatal(
                message,
                "stop all clients that write to either, save what only the copy has, and add --verify-all",
            ));
        }
    }
    if unbuilt.is_some()
        && let Some(error) = session.reconcile().await?
    {
        return Err(error);
    }
    if sides.direction == Direction::Forward && !session.selection().skips_access {
        users::copy(sides).await?;
    }
    session.list().await?;
    if session.shapes != shapes {
        return Err(Error::fatal(
            "collections or indexes of the source still change",
            "try again later",
        ));
    }
    let time = drain(session).await?;
    check_silence(session)?;
    complete(session, time).await?;
    sides.target.time().await
}

/// Applies the events up to the present, and returns that time.
async fn drain(session: &mut Session<'_>) -> Result<Timestamp> {
    let (began, time) = (Instant::now(), session.sides.source.time().await?);
    hurry(session).await?;
    while !session.has_applied(time) {
        if began.elapsed() > DRAIN_TIME_MAX {
            let message = "the last changes were not applied within a minute";
            return Err(Error::fatal(message, "try again when the lag is small"));
        }
        session.turn().await?;
    }
    Ok(time)
}

/// Works until no page and no key is left.
async fn complete(session: &mut Session<'_>, time: Timestamp) -> Result {
    let mut idle_turns = 0;
    while !session.has_reached(time) {
        session.turn().await?;
        check_silence(session)?;
        let all = &session.checkpoint.collections;
        idle_turns += usize::from(all.values().all(|it| it.step == Step::Follow));
        if idle_turns > 10
            && let Some((name, _)) = all.iter().find(|(_, it)| !it.stale.is_empty())
        {
            let message = format!("{name} has documents that one of its unique indexes refuses");
            return Err(Error::fatal(message, "remove the duplicates at the source"));
        }
    }
    Ok(())
}

fn check_silence(session: &Session<'_>) -> Result {
    if session.touched.is_empty() {
        return Ok(());
    }
    let message = format!("a client still writes to {}", session.touched.join(", "));
    Err(Error::fatal(message, "stop it; MongoDB does not block the roles root and restore"))
}

/// Gives the collections their validators and lifetimes.
async fn open_target(session: &mut Session<'_>) -> Result {
    let sides = session.sides;
    sides.runner.progress(Phase::CuttingOver, 0, 0);
    if sides.direction == Direction::Reverse {
        return lift_block(sides.target).await;
    }
    if session.shapes.is_empty() {
        session.list().await?;
    }
    let all =
        session.shapes.values().filter(|it| session.checkpoint.collections.contains_key(&it.name));
    let opened = stream::iter(all).map(async |shape| match shape.impose(sides).await {
        // An application has dropped it since an earlier attempt.
        Err(error) if error.is(code::NAMESPACE_NOT_FOUND) => Ok(()),
        imposed => imposed,
    });
    opened.buffer_unordered(ALTERATIONS_AT_ONCE).try_collect().await
}
