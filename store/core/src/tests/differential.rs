//! Differential tests of a store against its model.

use super::{Fixture, model::Model};
use crate::*;

/// One step of a test.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Batch(Vec<Command>),
    Reopen,
    PhysicalCompaction,
    CleanUpLeases,
}

/// Runs steps on a store and on its model, and compares all responses. After each step, it also compares the results of
/// `ranges`, the leases and the revisions.
///
/// # Panics
/// If the store and the model differ.
pub(crate) fn assert_matches_model(mut fixture: Fixture, steps: Vec<Step>, ranges: &[Range]) {
    let mut model = Model::default();
    for step in steps {
        match step {
            Step::Batch(commands) => {
                let expected: Vec<_> = commands.iter().map(|command| model.apply(command)).collect();
                assert_eq!(fixture.apply_without_cleanup(commands), expected);
            }
            Step::Reopen => fixture.reopen(),
            Step::CleanUpLeases => {
                fixture.apply_without_cleanup(vec![Command::CleanUpLeases]);
            }
            Step::PhysicalCompaction => {
                fixture.compact_physically();
            }
        }
        assert_same_view(&fixture.view(), &model, ranges);
    }
    fixture.clean_up_leases();
    fixture.finish_compaction();
    assert_same_view(&fixture.view(), &model, ranges);
    fixture.reopen();
    assert_same_view(&fixture.view(), &model, ranges);
}

pub(super) fn assert_same_view(view: &View, model: &Model, ranges: &[Range]) {
    assert_eq!(view.revision(), model.revision());
    assert_eq!(view.compacted(), types::Revision::new(model.compacted));
    let leases: Vec<_> = model.leases.values().cloned().collect();
    for &Lease { id, .. } in &leases {
        assert_eq!(view.lease_keys(id).expect("it exists"), model.lease_keys(id));
    }
    assert_eq!(view.leases(), leases);
    for range in ranges {
        let response = view.range(range).map_err(rejection);
        if let Some(from_memory) = view.range_from_memory(range, usize::MAX).expect("the engine works") {
            assert_eq!(Ok(&from_memory), response.as_ref(), "{range:?}");
        }
        assert_eq!(in_pages(view, range).map_err(rejection), response, "{range:?}");
        assert_eq!(response, model.range(range), "{range:?}");
    }
}

fn in_pages(view: &View, range: &Range) -> Result<RangeResponse, Failure> {
    let mut pages = view.paged_range(range.clone())?;
    let mut kvs = Vec::new();
    while !pages.is_finished() {
        kvs.extend(pages.next_page(3, 100)?);
    }
    Ok(RangeResponse { revision: pages.revision(), kvs, more: pages.has_more(), count: pages.count()? })
}

fn rejection(failure: Failure) -> Rejection {
    match failure {
        Failure::Rejected(rejection) => rejection,
        Failure::Storage(error) => unreachable!("the engine works: {error}"),
    }
}
