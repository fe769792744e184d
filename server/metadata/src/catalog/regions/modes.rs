//! Changes of a stream's mode. Between home and quorum that is one step, as is a change of policy.
//!
//! To or from active mode, `SetMode` stops the writes in all regions, and `Convert` lets them go on
//! once the copies are equal. That needs every region, so a failure in between cancels the change.

use super::map::{Ends, Mode, Opening, Refusal, RegionMap, Stream};

impl RegionMap {
    pub(super) fn set_mode(&mut self, id: u64, mode: Mode, policy: &[u8]) -> Result<(), Refusal> {
        let Some((name, stream)) = self.streams.iter().find(|(_, it)| it.id == id) else {
            return Ok(());
        };
        let keeps_writers = stream.author().is_none() == (mode == Mode::Active);
        let why = match stream.definition.collection {
            _ if keeps_writers => None,
            None => Some("a plain topic would gain or lose its lanes"),
            Some(_) => (!self.may_convert(stream))
                .then_some("all regions must be up to date with it; see `millpond region status`"),
        };
        if let Some(why) = why {
            return Err(Refusal(format!(
                "{name} cannot change from {} mode to {mode}: {why}",
                stream.mode
            )));
        }
        let Some(stream) = self.stream_mut(id) else { return Ok(()) };
        stream.set_next_mode((!keeps_writers).then_some(mode));
        if keeps_writers {
            stream.mode = mode;
        }
        // Until it has a home, its last changes are merged by the old policy.
        if keeps_writers || mode == Mode::Active {
            stream.policy = policy.to_vec();
        }
        Ok(())
    }

    pub(super) fn convert(&mut self, id: u64, epoch: u32, ends: &Ends) {
        let has_all = ends.keys().eq(self.regions.keys());
        let Some(stream) = self.stream_mut(id).filter(|it| it.epoch == epoch && has_all) else {
            return;
        };
        let Some((mode, starts)) = stream.next_mode.zip(ends.get(&stream.home)) else { return };
        stream.set_next_mode(None);
        (stream.mode, stream.merged) = (mode, ends.clone());
        stream.opening = Opening { epoch: stream.epoch, starts: starts.clone() };
        stream.after.clear();
        if mode != Mode::Active {
            (stream.policy, stream.merged) = Default::default();
        }
    }

    /// Lets the writes go on in the old mode, where the new one is out of reach.
    pub(super) fn cancel_conversions(&mut self) {
        let stuck =
            self.streams.values().filter(|it| it.next_mode.is_some() && !self.may_convert(it));
        for id in Vec::from_iter(stuck.map(|it| it.id)) {
            self.stream_mut(id).into_iter().for_each(|stream| {
                stream.set_next_mode(None);
                stream.policy.retain(|_| stream.mode == Mode::Active);
            });
        }
    }

    fn may_convert(&self, stream: &Stream) -> bool {
        self.regions.keys().all(|id| self.is_live(*id) && !self.is_voided(*id, stream))
            && stream.lacking.is_empty()
            && stream.moving_from.is_none()
    }
}

impl Stream {
    fn set_next_mode(&mut self, mode: Option<Mode>) {
        self.epoch = self.epoch.saturating_add((self.next_mode != mode).into());
        self.next_mode = mode;
    }
}
