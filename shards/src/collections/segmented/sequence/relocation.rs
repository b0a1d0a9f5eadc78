//! A sequence's share of the [search for parts on sparse pages](super::super::relocation).

use std::sync::Arc;

use super::super::relocation::{
    Progress, Relocation, SparsenessProbe, relocate_counted, relocate_vector,
};
use super::Sequence;

impl Sequence {
    /// Moves the list of its groups if that lies on a sparse page, and says whether it did.
    pub fn relocate_groups(&mut self, is_sparse: SparsenessProbe) -> bool {
        relocate_vector(&mut self.groups, is_sparse)
    }

    /// Moves groups and segments, as far as the round goes. Says whether it came to the end.
    ///
    /// It passes one segment or group at least, so that every round gets on.
    pub fn relocate(
        &mut self,
        progress: &mut Progress,
        relocation: &mut Relocation,
        is_sparse: SparsenessProbe,
    ) -> bool {
        while let Some(group) = self.groups.get_mut(progress.group) {
            let mut has_moved = progress.slot == 0 && relocate_counted(group, is_sparse);
            let count = group.segments.len();
            if let Some(group) = Arc::get_mut(group) {
                has_moved |= progress.slot == 0 && relocate_vector(&mut group.segments, is_sparse);
                for segment in group.segments.iter_mut().skip(progress.slot) {
                    let has_moved = segment.relocate(is_sparse) | std::mem::take(&mut has_moved);
                    relocation.pass(segment.accounted_bytes(), has_moved);
                    progress.slot += 1;
                    if !relocation.goes_on() && progress.slot < count {
                        return false;
                    }
                }
            } else {
                relocation.pass(size_of_val(&group.segments[..]), false);
            }
            (progress.group, progress.slot) = (progress.group + 1, 0);
            if !relocation.goes_on() && progress.group < self.groups.len() {
                return false;
            }
        }
        true
    }
}
