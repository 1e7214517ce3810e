//! The calls that observe mode may let run.

use writ_decision::observe::user_function_name;
use writ_model::OpaqueReason;
use writ_model::engine::DatabaseEngine;

#[test]
fn a_built_in_function_of_any_engine_is_not_a_user_function() {
    let own = OpaqueReason::UntrustedFunction("shop.load_file".to_owned());
    assert_eq!(user_function_name(&own), Some(("shop", "load_file")), "control");

    for engine in DatabaseEngine::ALL {
        let schema = engine.properties().built_in_schema;
        let built_in = OpaqueReason::UntrustedFunction(format!("{schema}.load_file"));
        assert_eq!(user_function_name(&built_in), None, "{schema}");
    }
}
