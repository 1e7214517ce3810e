//! Tests of the persistent map: the operations that Writ adds, and what the state relies on.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use writ_control_core::persistent_map::{PersistentMap, PersistentMapExt};

#[derive(Debug, Clone)]
enum Step {
    Insert(u16, u8),
    Update(u16),
    Remove(u16),
    Retain(u16),
    PopFirst,
}

fn step_strategy() -> impl Strategy<Value = Step> {
    let key = || 0..400_u16;
    prop_oneof![
        12 => (key(), any::<u8>()).prop_map(|(key, value)| Step::Insert(key, value)),
        3 => key().prop_map(Step::Update),
        4 => key().prop_map(Step::Remove),
        1 => (2..9_u16).prop_map(Step::Retain),
        1 => Just(Step::PopFirst),
    ]
}

fn apply_step(table: &mut PersistentMap<u16, u8>, map: &mut BTreeMap<u16, u8>, step: &Step) {
    match *step {
        Step::Insert(key, value) => {
            table.insert_mut(key, value);
            map.insert(key, value);
        }
        Step::Update(key) => {
            table.update(&key, |value| *value = value.wrapping_add(1));
            let value = map.entry(key).or_default();
            *value = value.wrapping_add(1);
        }
        Step::Remove(key) => assert_eq!(table.remove_mut(&key), map.remove(&key).is_some()),
        Step::Retain(of) => {
            table.retain(|key, _| key % of != 0);
            map.retain(|key, _| key % of != 0);
        }
        Step::PopFirst => {
            table.remove_first();
            map.pop_first();
        }
    }
}

proptest! {
    #[test]
    fn slow_behaves_like_btree_map_and_clones_are_unaffected_by_changes(steps in prop::collection::vec(step_strategy(), 0..900)) {
        let mut table = PersistentMap::default();
        let mut map = BTreeMap::new();
        let mut before = (table.clone(), map.clone());
        for (number, step) in steps.iter().enumerate() {
            apply_step(&mut table, &mut map, step);
            if number % 100 == 0 {
                prop_assert!(before.0.iter().eq(before.1.iter()));
                let changed = table.changed_since(&before.0);
                for (key, value) in &map {
                    prop_assert!(before.1.get(key) == Some(value) || changed.contains(&(key, value)));
                }
                before = (table.clone(), map.clone());
            }
        }
        prop_assert!(table.iter().eq(map.iter()));
        prop_assert!(table.iter().rev().eq(map.iter().rev()));
        prop_assert_eq!(table.size(), map.len());
        for key in 0..400 {
            prop_assert_eq!(table.get(&key), map.get(&key));
        }
        let json = serde_json::to_string(&table).expect("json");
        prop_assert_eq!(&json, &serde_json::to_string(&map).expect("json"));
        prop_assert_eq!(serde_json::from_str::<PersistentMap<u16, u8>>(&json).expect("a table"), table);
    }
}

#[test]
fn changing_a_shared_map_clones_only_the_affected_values() {
    #[derive(Debug, Default)]
    struct Counted(Arc<std::sync::atomic::AtomicUsize>);
    impl Clone for Counted {
        fn clone(&self) -> Self {
            self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            Self(Arc::clone(&self.0))
        }
    }
    let copied = Arc::default();
    let all = (0..10_000).map(|key| (key, Counted(Arc::clone(&copied))));
    let mut table: PersistentMap<u32, Counted> = all.collect();
    let before = table.clone();
    table.update(&7_000, |_| {});
    table.insert_mut(10_001, Counted::default());
    table.remove_mut(&12);
    assert_eq!((before.size(), table.size()), (10_000, 10_000));
    assert_eq!(copied.load(std::sync::atomic::Ordering::Relaxed), 1, "the changed one");

    let changed: Vec<u32> = table.changed_since(&before).into_iter().map(|(key, _)| *key).collect();
    assert_eq!(changed, [7_000, 10_001]);
    assert!(before.changed_since(&before.clone()).is_empty());
}
