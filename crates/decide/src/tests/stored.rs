//! Tests of a learned state that is valid JSON but has impossible values, as after damage to the disk or from a faulty node.

use serde_json::{Value, json};

use super::transfer::{harness, live};
use super::*;
use vm_autoscale_model::PolicyKind;

/// The JSON pointers of all numbers and texts in `value`.
fn leaves(value: &Value, at: &str) -> Vec<String> {
    let below = |(key, value): (String, &Value)| leaves(value, &format!("{at}/{key}"));
    match value {
        Value::Object(map) => {
            (map.iter().map(|(key, value)| (key.clone(), value))).flat_map(below).collect()
        }
        // The items of a list have the same type, so the first two stand for all.
        Value::Array(items) => (items.iter().enumerate().take(2))
            .map(|(index, value)| (index.to_string(), value))
            .flat_map(below)
            .collect(),
        _ => vec![at.to_owned()],
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn no_value_in_the_stored_state_causes_a_panic_or_a_size_outside_the_limits() {
    let extremes = [
        json!(0),
        json!(-1),
        json!(u8::MAX),
        json!(u32::MAX),
        json!(i64::MAX),
        json!(i64::MIN),
        json!(u64::MAX),
        json!(f64::MAX),
        json!(f64::MIN),
        json!("0001-01-01T00:00:00Z"),
        json!("9999-12-01T00:00:00Z"),
    ];
    let mut accepted = 0;
    for policy in [PolicyKind::Adaptive, PolicyKind::Threshold] {
        let mut before = harness(policy);
        live(&mut before, 1, 0..1500);
        let stored = serde_json::to_value(&before.learned).unwrap();
        for leaf in leaves(&stored, "") {
            for extreme in &extremes {
                let mut damaged = stored.clone();
                *damaged.pointer_mut(&leaf).unwrap() = extreme.clone();
                let Ok(learned) = serde_json::from_value(damaged) else {
                    continue;
                };
                println!("{policy:?}: {leaf} = {extreme}");
                accepted += 1;
                let mut after = Harness {
                    learned,
                    snapshot: before.snapshot.clone(),
                    settings: before.settings.clone(),
                };
                for (vcpus, mib) in live(&mut after, 1, 1500..1560) {
                    assert!((1..=8).contains(&vcpus) && (1024..=16_384).contains(&mib));
                }
            }
        }
    }
    assert!(accepted > 100, "{accepted}");
}
