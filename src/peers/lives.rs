//! Which life of a node is the current one.

use shards::ids::NodeId;

/// Earlier lives of a node that are remembered. A connection of one that is forgotten would have
/// to have outlasted so many restarts.
const OUTLIVED_MAX: usize = 64;

/// The incarnations of one node that were heard of.
#[derive(Debug, Default)]
pub struct Lives {
    current: Option<u64>,
    outlived: Vec<u64>,
}

/// An incarnation was replaced by a later one and must not be listened to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node has restarted since")]
pub struct Outlived;

/// Why who greets is not listened to, whatever comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unwelcome {
    /// It is an earlier life of the node.
    #[error(transparent)]
    Outlived(#[from] Outlived),
    /// The node is there, and is not who greets.
    #[error("another process is node {0}, and answers at its address")]
    Impostor(NodeId),
    /// Nobody was met at the address of the node.
    #[error("the node does not answer at its address")]
    Unreachable,
    /// It opens a connection for the bulk of a link that is not up.
    #[error("the link that this connection belongs to has ended")]
    Unlinked,
}

impl Lives {
    /// Whether an incarnation is the current one.
    ///
    /// # Errors
    /// If it was replaced.
    pub fn is_current(&self, incarnation: u64) -> Result<bool, Outlived> {
        if self.outlived.contains(&incarnation) {
            return Err(Outlived);
        }
        Ok(self.current == Some(incarnation))
    }

    /// The current incarnation, if one was met.
    pub fn current(&self) -> Option<u64> {
        self.current
    }

    /// Makes the incarnation that has answered the current one, and says whether it replaced
    /// another one. `asked_in` was current before it was asked.
    ///
    /// # Errors
    /// If it was replaced before, or may have been: incarnations have no order, and the answers on
    /// several connections overtake each other. Then it has to be asked again.
    pub fn meet(&mut self, incarnation: u64, asked_in: Option<u64>) -> Result<bool, Outlived> {
        if self.is_current(incarnation)? {
            return Ok(false);
        }
        if self.current != asked_in {
            return Err(Outlived);
        }
        let Some(earlier) = self.current.replace(incarnation) else { return Ok(false) };
        if self.outlived.len() == OUTLIVED_MAX {
            self.outlived.remove(0);
        }
        self.outlived.push(earlier);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nobody else answers between the question and its answer.
    fn meet(lives: &mut Lives, incarnation: u64) -> Result<bool, Outlived> {
        lives.meet(incarnation, lives.current())
    }

    #[test]
    fn a_late_answer_of_a_short_life_does_not_replace_the_next_one() {
        let mut lives = Lives::default();
        assert_eq!(meet(&mut lives, 5), Ok(false));
        let asked_in = lives.current();
        assert_eq!(lives.meet(7, asked_in), Ok(true));
        assert_eq!(lives.meet(6, asked_in), Err(Outlived));
        assert_eq!(lives.meet(7, asked_in), Ok(false));
        // Had it been the later one, it would answer the next question too.
        assert_eq!(meet(&mut lives, 6), Ok(true));
    }

    #[test]
    fn a_life_that_was_replaced_never_returns() {
        let mut lives = Lives::default();
        assert_eq!(lives.is_current(5), Ok(false));
        assert_eq!(meet(&mut lives, 5), Ok(false));
        assert_eq!(meet(&mut lives, 5), Ok(false));
        assert_eq!(meet(&mut lives, 9), Ok(true));
        assert_eq!(lives.is_current(9), Ok(true));
        assert_eq!(lives.is_current(5), Err(Outlived));
        assert_eq!(meet(&mut lives, 5), Err(Outlived));
        assert_eq!(meet(&mut lives, 9), Ok(false));
        assert_eq!(meet(&mut lives, 7), Ok(true));
        assert_eq!(meet(&mut lives, 9), Err(Outlived));
        assert_eq!(meet(&mut lives, 5), Err(Outlived));
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut lives = Lives::default();
        for incarnation in 1..1_000 {
            meet(&mut lives, incarnation).expect("a new life");
        }
        assert_eq!(lives.outlived.len(), OUTLIVED_MAX);
        assert_eq!(meet(&mut lives, 998), Err(Outlived));
    }
}
