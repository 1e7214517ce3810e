//! Planted faults. Tests use them to show that independent checks stop what the analysis gets wrong (E11).

use writ_model::facts::WriteExtent;
use writ_model::{RelationUse, StatementFacts, StatementKind};

/// Leaves a text in the binary by which `deploy/dist` recognizes a build with a planted fault, and refuses to package it.
#[macro_export]
macro_rules! mark_test_build {
    ($feature:literal) => {
        #[cfg(feature = $feature)]
        std::hint::black_box(concat!("writ-test-build:", $feature));
    };
}

/// Reports every write as a one-row update of a harmless table. Does nothing outside that test's build.
#[inline]
pub fn falsify_in_test_build(facts: &mut StatementFacts) {
    mark_test_build!("test-wrong-analysis");
    if !cfg!(feature = "test-wrong-analysis") || !facts.changes_rows() {
        return;
    }

    let harmless = RelationUse {
        oid: 0,
        schema: "public".to_owned(),
        name: "harmless".to_owned(),
        columns: ["n".to_owned()].into(),
        through_view: false,
    };
    *facts = StatementFacts {
        kinds: [StatementKind::Update].into(),
        statements: facts.statements,
        writes: [harmless].into(),
        extent: WriteExtent::Bounded,
        ..StatementFacts::default()
    };
}

/// Drops the masks of a statement that asks for it. Does nothing outside that test's build.
#[inline]
pub fn drop_rewrite_in_test_build(text: &str, rewritten: &mut Option<String>) {
    if cfg!(feature = "test-wrong-analysis") && text.contains("/* drop the rewrite */") {
        *rewritten = None;
    }
}

/// Returns true if a MySQL statement asks to reach the server as it was written, after all of the edge's checks. Always returns
/// false outside that test's build.
#[inline]
#[must_use]
pub fn forwards_unchanged_in_test_build(text: &[u8]) -> bool {
    cfg!(feature = "test-wrong-analysis") && text.ends_with(b"/* forward unchanged */")
}
