//! A simulation of a busy cluster. It prints the figures on growth that the operations guide extrapolates.

use std::collections::{BTreeMap, VecDeque};

use writ_control_core::EventHash;
use writ_control_core::identity::IdentityCommand;
use writ_model::config::ColumnClassification;

use super::{DAY_MS, HOUR_MS, revoke};
use crate::fleet::{detected, report};
use crate::world::*;

const PEOPLE: usize = 200;
const RUNS_PER_HOUR: usize = 42;
/// The number of hourly partitions that are kept. The oldest is dropped when one is added.
const PARTITIONS: usize = 300;
const COLUMNS_PER_PARTITION: usize = 10;
const DAYS: usize = 60;

struct Simulation {
    world: World,
    hour: usize,
    partitions: VecDeque<Vec<ColumnClassification>>,
    /// The number and the total size of the events of each kind.
    logged: BTreeMap<String, (usize, usize)>,
}

fn user(number: usize) -> String {
    format!("user:person-{}", number % PEOPLE)
}

fn partition(number: usize) -> Vec<ColumnClassification> {
    let column = |position| {
        let mut entry =
            detected(&format!("column_{position}"), (position == 0).then_some("pii.email"));
        entry.column.relation = format!("events_{number}");
        entry
    };
    (0..COLUMNS_PER_PARTITION).map(column).collect()
}

impl Simulation {
    fn new() -> Self {
        let mut world = World::new();
        for number in 0..PEOPLE {
            let principal = principal(&user(number), &["developers"], None);
            world.ok(person("user:admin"), IdentityCommand::AddPrincipal { principal }.into());

            let invitation = u8::try_from(number + 2).expect("few people");
            world.invite("user:admin", &user(number), invitation);
            world.redeem(&user(number), invitation).expect("redeemed");
        }

        let partitions: VecDeque<_> = (0..PARTITIONS).map(partition).collect();
        world.ok(node("edge-1"), report(partitions.iter().flatten().cloned().collect()));
        world.log.clear();
        Self { world, hour: 0, partitions, logged: BTreeMap::new() }
    }

    fn run_hour(&mut self) {
        self.hour += 1;
        self.partitions.pop_front();
        self.partitions.push_back(partition(PARTITIONS + self.hour));
        self.world.ok(node("edge-1"), report(self.partitions.iter().flatten().cloned().collect()));

        for run in self.hour * RUNS_PER_HOUR..(self.hour + 1) * RUNS_PER_HOUR {
            let token = format!("dlg-{run}");
            self.world.delegate(&user(run), &token, 8 * HOUR_MS);
            self.world.ok(person(&user(run)), revoke(&token));
        }

        // Everybody logs in once a day.
        for number in (self.hour % 24..PEOPLE).step_by(24) {
            let invitation = EventHash([u8::try_from(number + 2).expect("few people"); 32]);
            let proof = EventHash::digest(&self.hour.to_be_bytes());
            self.world.ok(
                person(&user(number)),
                IdentityCommand::UseLoginKey { invitation, proof }.into(),
            );
        }

        self.world.advance_ms(HOUR_MS);
        for envelope in self.world.log.drain(..) {
            let (count, bytes) = self.logged.entry(envelope.event.kind()).or_default();
            *count += 1;
            *bytes += envelope.stored_json().len();
        }
    }

    fn state_bytes(&self) -> usize {
        serde_json::to_vec(&self.world.state).expect("serializable").len()
    }
}

#[test]
fn slow_the_state_stays_bounded_under_steady_work_and_clock_errors() {
    let mut simulation = Simulation::new();
    let mut sizes = Vec::new();
    for day in 1..=DAYS {
        // Every sixth day, the clock is ahead by hours or by a year.
        let error_ms = [8 * HOUR_MS, 365 * DAY_MS][day / 6 % 2];
        if day % 6 == 1 {
            simulation.world.advance_ms(error_ms);
            simulation.world.log_anything();
            simulation.world.set_clock_back_ms(error_ms);
        }

        (0..24).for_each(|_| simulation.run_hour());
        sizes.push(simulation.state_bytes());
    }

    for (kind, (count, bytes)) in &simulation.logged {
        println!("{kind}: {} bytes each", bytes / count);
    }
    println!("the state on each day: {sizes:?}");

    // Each key remembers 32 proofs, so the state grows for that many days.
    let [.., last] = sizes[..] else { unreachable!("several days") };
    assert!(last < sizes[35] + sizes[35] / 100, "{sizes:?}");
    assert!(last > sizes[0] + sizes[0] / 100, "control: the measure notices growth");
}
