//! Tests of rule summaries.

use writ_policy::{Policies, default_pack};

#[test]
fn every_rule_of_the_default_pack_has_a_description_and_a_file() {
    let files = default_pack();
    let rules = Policies::compile(&files).expect("the pack").rule_summaries(&files);
    assert!(rules.len() > 30);
    for rule in rules {
        assert!(!rule.description.is_empty() && rule.file.starts_with("pack/"), "{rule:?}");
    }
}
