//! A sequence's share of the [search for parts on sparse pages](super::super::relocation).

use std::sync::Arc;

use super::super::relocation::{Progress, Round};
use super::Sequence;

impl Sequence {
    /// Moves the list of its groups, if that is to move.
    pub fn relocate_groups(&mut self, round: &mut Round<'_>) {
        round.relocate_vector(&mut self.groups);
    }

    /// Moves groups and segments, as far as the round goes. Says whether it came to the end.
    ///
    /// It passes one segment or group at least, so that every round gets on.
    pub fn relocate(&mut self, progress: &mut Progress, round: &mut Round<'_>) -> bool {
        while let Some(group) = self.groups.get_mut(progress.group) {
            if progress.slot == 0 {
                round.relocate_counted(group);
            }
            let count = group.segments.len();
            if let Some(group) = Arc::get_mut(group) {
                if progress.slot == 0 {
                    round.relocate_vector(&mut group.segments);
                }
                for segment in group.segments.iter_mut().skip(progress.slot) {
                    segment.relocate(round);
                    progress.slot += 1;
                    if !round.goes_on() && progress.slot < count {
                        return false;
                    }
                }
            } else {
                round.pass(size_of_val(&group.segments[..]));
            }
            (progress.group, progress.slot) = (progress.group + 1, 0);
            if !round.goes_on() && progress.group < self.groups.len() {
                return false;
            }
        }
        true
    }
}
