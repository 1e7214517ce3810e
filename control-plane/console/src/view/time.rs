//! Renders times in UTC. The script converts them to the browser's time zone, and runs the countdowns.

use maud::{Html, html};
use writ_evidence::Moment;

pub(crate) const SECOND: i64 = 1_000_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

/// Formats microseconds since the Unix epoch as `2026-07-01T09:30:15`, in UTC.
pub(crate) fn format_iso(micros: i64) -> String {
    Moment::from_micros(micros).to_string().chars().take(19).collect()
}

/// Renders a time, given in microseconds since the Unix epoch.
pub(crate) fn render_time(micros: i64) -> Html {
    let text = format_iso(micros);
    html! { time datetime={ (text) "Z" } { (text.replace('T', " ")) " UTC" } }
}

pub(crate) fn render_optional_time(micros: Option<i64>) -> Html {
    html! { @match micros.filter(|at| *at > 0) { Some(at) => (render_time(at)), None => span.muted { "Never" } } }
}

/// Formats a duration in microseconds with at most two units, such as "4 min 12 s".
pub(crate) fn format_duration(micros: i64) -> String {
    let two = |large: i64, small: i64, names: [&str; 2]| match micros % large / small {
        0 => format!("{} {}", micros / large, names[0]),
        rest => format!("{} {} {rest} {}", micros / large, names[0], names[1]),
    };
    match micros {
        ..1_000 => "under 1 ms".to_owned(),
        1_000..SECOND => format!("{} ms", micros / 1_000),
        SECOND..MINUTE => format!("{} s", micros / SECOND),
        MINUTE..HOUR => two(MINUTE, SECOND, ["min", "s"]),
        HOUR..DAY => two(HOUR, MINUTE, ["h", "min"]),
        DAY.. => two(DAY, HOUR, ["d", "h"]),
    }
}

/// Renders the time left until `deadline`. The text is coarse, so that the element's version
/// rarely changes.
pub(crate) fn countdown(deadline: i64, now: i64) -> Html {
    let minutes = (deadline - now).max(0) / MINUTE + 1;
    html! { span.countdown data-deadline=(deadline / 1_000) { "under " (format_duration(minutes * MINUTE)) " left" } }
}
