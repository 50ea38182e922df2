//! A deliberate bug is off until it is switched on.

#[cfg(feature = "mutations")]
use starling_mutation::set;
use starling_mutation::{Mutation, is};

#[test]
fn nothing_is_mutated_unless_it_is_set() {
    assert!(!Mutation::ALL.into_iter().any(is));
}

#[cfg(feature = "mutations")]
#[test]
fn one_is_set_at_a_time() {
    assert_eq!(set(Some(Mutation::SkipFsync)), None);
    assert!(is(Mutation::SkipFsync) && !is(Mutation::RetryFsync));
    assert_eq!(set(None), Some(Mutation::SkipFsync));
    assert!(!is(Mutation::SkipFsync));
}
